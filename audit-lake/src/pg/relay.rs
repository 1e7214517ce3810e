//! What passes between an auditor's client and their session, from the login to the end. The right to read is asked
//! for again whenever one of them says something, and the session ends without it also while both are silent.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadHalf, WriteHalf, split};
use tokio::net::UnixStream;
use writ_model::sqlstate::{CANNOT_CONNECT_NOW, CONNECTION_FAILURE, TOO_LARGE};

use super::wire::{ERROR, Frames, Refusal, Said, TERMINATE};

/// How much is passed on at once, in bytes.
const CHUNK_BYTES: usize = 16 * 1024;
/// The longest message of a client, in bytes: more than a text or its values may have, so that who sends too much is told in a session that goes on.
pub const MESSAGE_BYTES_MAX: usize = 3 * 1024 * 1024;
/// How long a session may take to begin.
const BEGIN_MAX: Duration = Duration::from_secs(15);
/// How long a client has to take the last words: one that does not read would keep its place.
const LAST_WORDS_MAX: Duration = Duration::from_secs(1);

/// How often a client is knocked at that is not read from. Where it has closed behind bytes that nobody takes, only a write shows that.
const KNOCK_EVERY: Duration = Duration::from_millis(200);
/// A `ParameterStatus`, which may come between any two messages, of what never changes.
const KNOCK: &[u8] = b"S\0\0\0\x19server_encoding\0UTF8\0";

/// What the way to a session tells the way back.
#[derive(Debug, Default)]
struct Signs {
    /// The client has said its last.
    goodbye: AtomicBool,
    /// Its session has not taken all that it said.
    is_held_up: AtomicBool,
}

/// Who watches over what passes.
pub(super) trait Watch {
    /// Whether the client may still ask.
    fn may_go_on(&self) -> Result<(), Refusal>;

    /// Returns when the session has to end, whatever passes at that moment.
    async fn ended(&self) -> Refusal;

    /// The session says what it was asked: its client hears no more before this returns.
    async fn asked(&self, question: &[u8]) -> Result<(), Refusal>;
}

/// Passes everything on until one side ends or `watch` refuses. Returns what was refused; the client was told.
pub(super) async fn relay<C: AsyncRead + AsyncWrite>(
    client: C,
    mut session: UnixStream,
    startup: &[u8],
    watch: &impl Watch,
) -> io::Result<Option<Refusal>> {
    let (mut from_client, mut to_client) = split(client);
    let (mut answers, signs) = (Answers::default(), Signs::default());
    let passing = async {
        if let Err(refusal) = begin(&mut session, startup).await {
            return Ok(Some(refusal));
        }
        let (mut from_session, mut to_session) = session.into_split();
        tokio::select! {
            refusal = ask(&mut from_client, &mut to_session, watch, &signs) => refusal,
            refusal = answers.pass(&mut from_session, &mut to_client, watch, &signs) => refusal,
        }
    };
    let refusal = tokio::select! {
        refusal = passing => refusal?,
        refusal = watch.ended() => Some(refusal),
    };
    if let Some(refusal) = &refusal {
        let _unheard =
            tokio::time::timeout(LAST_WORDS_MAX, answers.end(&mut to_client, refusal)).await;
    }
    Ok(refusal)
}

/// Begins a session. One that is not there soon is given up.
async fn begin(session: &mut UnixStream, startup: &[u8]) -> Result<(), Refusal> {
    let begun = async {
        session.write_all(startup).await?;
        session.readable().await
    };
    match tokio::time::timeout(BEGIN_MAX, begun).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(_)) | Err(_) => {
            let text = "the lake's SQL does not answer just now; try again, and look at the lake's log if that goes on";
            Err(Refusal::new(CANNOT_CONNECT_NOW, text))
        }
    }
}

/// Passes on what the client says; `None`: it has gone.
async fn ask<C: AsyncRead>(
    from_client: &mut ReadHalf<C>,
    to_session: &mut (impl AsyncWrite + Unpin),
    watch: &impl Watch,
    signs: &Signs,
) -> io::Result<Option<Refusal>> {
    let (mut frames, mut chunk) = (Frames::default(), vec![0; CHUNK_BYTES]);
    loop {
        let read = from_client.read(&mut chunk).await?;
        let bytes = &chunk[..read];
        if bytes.is_empty() {
            return Ok(None);
        }
        // Also for the rest of a message: a statement that was begun in time may be sent to its end much later.
        if let Err(refusal) = watch.may_go_on() {
            return Ok(Some(refusal));
        }
        let longest = frames.pass(bytes);
        if longest > MESSAGE_BYTES_MAX {
            let text = format!(
                "a message has {longest} bytes; the lake takes {MESSAGE_BYTES_MAX} at most, so ask in smaller parts"
            );
            return Ok(Some(Refusal::new(TOO_LARGE, text)));
        }
        signs.goodbye.store(frames.kind() == TERMINATE, Ordering::Relaxed);
        signs.is_held_up.store(true, Ordering::Relaxed);
        to_session.write_all(bytes).await?;
        signs.is_held_up.store(false, Ordering::Relaxed);
    }
}

/// What the session says to the client.
#[derive(Debug, Default)]
struct Answers {
    frames: Frames,
    /// Whether some bytes may be with the client and some not.
    under_way: bool,
}

impl Answers {
    /// Passes on what the session says. It ends only after its client's goodbye or its own error: else its process died.
    async fn pass<C: AsyncWrite>(
        &mut self,
        from_session: &mut (impl AsyncRead + Unpin),
        to_client: &mut WriteHalf<C>,
        watch: &impl Watch,
        signs: &Signs,
    ) -> io::Result<Option<Refusal>> {
        let mut chunk = vec![0; CHUNK_BYTES];
        loop {
            let Ok(read) = tokio::time::timeout(KNOCK_EVERY, from_session.read(&mut chunk)).await
            else {
                if signs.is_held_up.load(Ordering::Relaxed) && self.frames.is_between() {
                    self.say(to_client, KNOCK).await?;
                }
                continue;
            };
            // A process that dies may leave a reset behind.
            let read = read.unwrap_or(0);
            if read == 0 {
                let in_order = signs.goodbye.load(Ordering::Relaxed) || self.frames.kind() == ERROR;
                let text = "the lake's SQL ended while it worked for you, perhaps because this statement asks for too \
                            much; connect again, and ask for less at once";
                return Ok((!in_order).then(|| Refusal::new(CONNECTION_FAILURE, text)));
            }
            // What was sent in time may be answered much later: a text has many statements, and a client may read slowly.
            if let Err(refusal) = watch.may_go_on() {
                return Ok(Some(refusal));
            }
            for said in self.frames.sift(&chunk[..read]) {
                match said {
                    Said::Question(question) => {
                        if let Err(refusal) = watch.asked(&question).await {
                            return Ok(Some(refusal));
                        }
                    }
                    Said::Answer(answer) => self.say(to_client, &answer).await?,
                }
            }
        }
    }

    async fn say<C: AsyncWrite>(
        &mut self,
        to_client: &mut WriteHalf<C>,
        bytes: &[u8],
    ) -> io::Result<()> {
        self.under_way = true;
        to_client.write_all(bytes).await?;
        to_client.flush().await?;
        self.under_way = false;
        Ok(())
    }

    /// Says the last words, where they are not lost in the middle of a message.
    async fn end<C: AsyncWrite>(
        &self,
        to_client: &mut WriteHalf<C>,
        refusal: &Refusal,
    ) -> io::Result<()> {
        if !self.under_way && self.frames.is_between() {
            to_client.write_all(&refusal.message()).await?;
        }
        to_client.shutdown().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pg::wire::{QUESTION, message};
    use std::cell::Cell;
    use tokio::io::duplex;
    use writ_model::sqlstate::AUTHENTICATION;

    /// Asks only for the right to read.
    struct Right<F>(F);

    impl<F: Fn() -> Result<(), Refusal>> Watch for Right<F> {
        fn may_go_on(&self) -> Result<(), Refusal> {
            self.0()
        }
        async fn ended(&self) -> Refusal {
            std::future::pending().await
        }
        async fn asked(&self, question: &[u8]) -> Result<(), Refusal> {
            let refused = Refusal::new(AUTHENTICATION, "it cannot be recorded");
            if question == b"recorded" { Ok(()) } else { Err(refused) }
        }
    }

    /// What a client hears that says this, one after the other, to a session that answers so.
    async fn talk(
        said: &[Vec<u8>],
        answer: impl AsyncFnOnce(UnixStream),
        may_go_on: impl Fn() -> Result<(), Refusal>,
    ) -> (Option<Refusal>, Vec<u8>) {
        let (mut client, relayed) = duplex(1024);
        let (theirs, ours) = UnixStream::pair().expect("a pair");
        let client = async {
            let mut heard = Vec::new();
            client.read_buf(&mut heard).await.expect("it is ready");
            for message in said {
                client.write_all(message).await.expect("said");
                client.read_buf(&mut heard).await.expect("an answer");
            }
            let _rest = client.read_to_end(&mut heard).await.expect("the end");
            heard
        };
        let right = Right(may_go_on);
        let relaying = relay(relayed, ours, b"start", &right);
        let (refusal, heard, ()) = tokio::join!(relaying, client, answer(theirs));
        (refusal.expect("no broken connection"), heard)
    }

    async fn echo(mut session: UnixStream) {
        session.read_exact(&mut [0; 5]).await.expect("the start");
        session.write_all(&message(b'Z', b"I")).await.expect("ready");
        let mut chunk = [0; 64];
        while let Ok(read @ 1..) = session.read(&mut chunk).await {
            session.write_all(&chunk[..read]).await.expect("said");
        }
    }

    #[tokio::test]
    async fn the_right_is_asked_for_at_each_statement() {
        // For the greeting, for two statements and their answers, and for a third.
        let left = Cell::new(6);
        let right = || {
            left.set(left.get() - 1);
            let lost = Refusal::new(AUTHENTICATION, "no auditor any more");
            if left.get() > 0 { Ok(()) } else { Err(lost) }
        };
        let query = message(b'Q', b"SELECT 1\0");
        let (refusal, heard) = talk(&vec![query.clone(); 3], echo, right).await;
        let refusal = refusal.expect("refused");
        assert_eq!(refusal.text, "no auditor any more");
        let all = [message(b'Z', b"I"), query.clone(), query, refusal.message()].concat();
        assert_eq!(heard, all);
    }

    #[tokio::test]
    async fn nothing_more_is_heard_once_the_right_is_lost() {
        for is_lost in [true, false] {
            let answer = message(b'D', b"of a text that was sent in time");
            let late = async |mut session: UnixStream| {
                session.read_exact(&mut [0; 5]).await.expect("the start");
                session.write_all(&answer).await.expect("said");
            };
            let lost = || Refusal::new(AUTHENTICATION, "no auditor any more");
            let (_, heard) = talk(&[], late, || if is_lost { Err(lost()) } else { Ok(()) }).await;
            assert_eq!(heard.starts_with(&answer), !is_lost);
        }
    }

    #[tokio::test]
    async fn a_session_that_dies_is_explained() {
        let dying = async |mut session: UnixStream| {
            session.read_exact(&mut [0; 5]).await.expect("the start");
            session.write_all(&message(b'Z', b"I")).await.expect("ready");
        };
        let (refusal, heard) = talk(&[], dying, || Ok(())).await;
        let refusal = refusal.expect("it is said");
        assert_eq!(refusal.state, CONNECTION_FAILURE);
        assert!(heard.ends_with(&refusal.message()));
        // It ended because its client said so.
        let in_order = async |mut session: UnixStream| {
            session.write_all(&message(b'Z', b"I")).await.expect("ready");
            session.read_exact(&mut [0; 10]).await.expect("the start and the end");
        };
        assert_eq!(talk(&[message(TERMINATE, b"")], in_order, || Ok(())).await.0, None);
        // Nothing can be said in the middle of a message.
        let cut = async |mut session: UnixStream| {
            session.write_all(&message(b'D', b"half of it")[..9]).await.expect("half");
            session.read_exact(&mut [0; 5]).await.expect("the start");
        };
        assert_eq!(talk(&[], cut, || Ok(())).await.1.len(), 9);
    }

    #[tokio::test]
    async fn nothing_is_heard_of_an_answer_whose_question_is_not_recorded() {
        let session = async |mut session: UnixStream| {
            let said = [
                message(QUESTION, b"recorded"),
                message(b'D', b"an answer"),
                message(QUESTION, b"lost"),
                message(b'D', b"another"),
            ];
            session.write_all(&said.concat()).await.expect("said");
        };
        let (refusal, heard) = talk(&[], session, || Ok(())).await;
        let refusal = refusal.expect("refused");
        assert_eq!(refusal.text, "it cannot be recorded");
        assert_eq!(heard, [message(b'D', b"an answer"), refusal.message()].concat());
    }

    #[tokio::test]
    async fn a_message_that_is_too_long_is_not_waited_for() {
        let mut huge = message(b'Q', b"");
        huge[1..].copy_from_slice(&u32::MAX.to_be_bytes());
        let (refusal, _) = talk(&[huge], echo, || Ok(())).await;
        assert_eq!(refusal.expect("refused").state, TOO_LARGE);
    }
}
