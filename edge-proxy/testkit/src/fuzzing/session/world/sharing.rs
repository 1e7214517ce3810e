//! A model of the connection pool. It tracks which session holds each connection, and checks for
//! leftover state.

use std::cell::RefCell;
use std::rc::Rc;

use writ_edge_postgres::gate::SessionNames;
use writ_edge_postgres::{BackendStatements, Session};

use super::{FuzzGate, Server, World};
use crate::fuzzing::wire;

/// A fault injected to check that the model detects it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    Nothing,
    /// A connection's prepared statements are forgotten when it is reused.
    Forgets,
    /// A connection is reused although its session did not release it.
    Leaks,
}

/// An idle connection.
struct Idle {
    server: Server,
    backend: BackendStatements,
}

/// The pool of connections to the database.
pub struct FakePool {
    idle: Vec<Idle>,
    open: usize,
    max: usize,
    waiting: usize,
    fault: Fault,
}

impl FakePool {
    pub fn new(max: usize, fault: Fault) -> Rc<RefCell<Self>> {
        let pool = Self { idle: vec![], open: 0, max, waiting: 0, fault };
        Rc::new(RefCell::new(pool))
    }

    /// Returns true if every open connection is idle and no session is waiting.
    pub fn is_idle(&self) -> bool {
        (self.open, self.waiting) == (self.idle.len(), 0)
    }

    /// Takes an idle connection, or opens a new one if the limit allows.
    fn take_connection(&mut self, which: usize) -> Option<Idle> {
        while !self.idle.is_empty() {
            let idle = self.idle.remove(which % self.idle.len());
            // What a server says unasked is that it ends or changed.
            if !idle.server.closed && idle.server.flushed().is_empty() {
                return Some(idle);
            }
            self.open -= 1;
        }
        if self.open >= self.max {
            return None;
        }
        self.open += 1;
        Some(Idle {
            server: Server::new(false).into_pooled(),
            backend: BackendStatements::default(),
        })
    }
}

/// One session's handle to the pool.
pub struct Lease {
    pool: Rc<RefCell<FakePool>>,
    connected: bool,
    is_waiting: bool,
    /// The number of bytes that the client had received when the session acquired its connection.
    received_at_start: usize,
}

/// Returns a closed server, the placeholder for a session without a connection.
fn closed_server() -> Server {
    let mut server = Server::new(false);
    server.closed = true;
    server
}

impl World {
    /// A session that shares the connections of `pool`.
    pub fn pooled(piece: usize, pool: &Rc<RefCell<FakePool>>) -> Self {
        let mut world = Self::new(piece);
        let profile = world.session.profile().clone();
        world.session = Session::pooled(FuzzGate::default(), profile, "UTF8");
        world.server = closed_server();
        world.server_gone = true;
        world.checks.renewals = true;
        world.checks.is_pooled = true;
        let pool = Rc::clone(pool);
        world.lease =
            Some(Lease { pool, connected: false, is_waiting: false, received_at_start: 0 });
        world
    }

    pub(super) fn is_connected(&self) -> bool {
        self.lease.as_ref().is_none_or(|lease| lease.connected)
    }

    pub(super) fn is_contended(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| lease.pool.borrow().waiting > 0)
    }

    pub(super) fn request_connection(&mut self) {
        let lease = self.lease.as_mut().expect("the session has a connection of its own");
        assert!(!lease.connected && !lease.is_waiting, "it has one, or waits for one");
        lease.is_waiting = true;
        lease.pool.borrow_mut().waiting += 1;
    }

    /// Attaches a connection if the session is waiting and one is available.
    pub fn try_attach(&mut self, which: usize) {
        let Some(lease) = self.lease.as_mut().filter(|lease| lease.is_waiting) else { return };
        let mut pool = lease.pool.borrow_mut();
        let Some(Idle { server, backend }) = pool.take_connection(which) else { return };
        assert_eq!(server.leftover_state(), None, "left by another session");
        let backend =
            if pool.fault == Fault::Forgets { BackendStatements::default() } else { backend };
        pool.waiting -= 1;
        drop(pool);
        lease.is_waiting = false;
        lease.connected = true;
        lease.received_at_start = self.client_received.len();
        self.server = server;
        self.server_gone = false;
        self.server.reset_offset(self.sent.len());
        self.with(|s, _| s.attach_pooled_connection(backend, &SessionNames::default(), "UTF8"));
    }

    /// Returns the connection to the pool if the session detaches, or closes it if the session has
    /// ended.
    pub(super) fn release_connection(&mut self) {
        if self.session.end_reason().is_some() {
            self.stop_waiting();
        }
        if self.lease.is_none() || !self.is_connected() {
            return;
        }

        self.check_executed();
        let quiet = self.upstream_inbox.is_empty() && !self.server.closed;
        let given = if quiet { self.session.detach_pooled_connection() } else { None };
        if given.is_none() && self.session.end_reason().is_none() {
            return;
        }

        let Some(lease) = &mut self.lease else { return };
        lease.connected = false;
        let is_parameter_status = |(tag, _): &(u8, &[u8])| *tag == b'S';
        let server = std::mem::replace(&mut self.server, closed_server());
        self.server_gone = true;
        self.upstream_inbox = bytes::BytesMut::new();

        let mut pool = lease.pool.borrow_mut();
        match given {
            Some(backend) => {
                assert_eq!(server.leftover_state(), None, "given back");
                let seen = &self.client_received[lease.received_at_start..];
                let news = wire::split_frames(seen).iter().any(is_parameter_status);
                assert!(!news, "given back after a setting changed");
                pool.idle.push(Idle { server, backend });
            }
            None if pool.fault == Fault::Leaks => {
                pool.idle.push(Idle { server, backend: BackendStatements::default() });
            }
            None => pool.open -= 1,
        }
    }

    pub(super) fn stop_waiting(&mut self) {
        if let Some(lease) = self.lease.as_mut().filter(|lease| lease.is_waiting) {
            lease.is_waiting = false;
            lease.pool.borrow_mut().waiting -= 1;
        }
    }
}
