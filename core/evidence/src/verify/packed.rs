//! A gzip file in which every program finds the same: some read its first member and others all of them, and some take a name from its header.

use std::io::{self, BufRead, BufReader, Read};

use flate2::GzHeader;
use flate2::bufread::GzDecoder;

/// Unpacks a file; at its end it is an error if it has more than one member, or says something in its header.
pub(super) struct OneMember<R>(GzDecoder<BufReader<R>>);

impl<R: Read> OneMember<R> {
    pub(super) fn new(file: R) -> Self {
        Self(GzDecoder::new(BufReader::with_capacity(super::BLOCK_BYTES, file)))
    }
}

impl<R: Read> Read for OneMember<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(into)?;
        let says =
            |header: &GzHeader| header.filename().or(header.comment()).or(header.extra()).is_some();
        let is_end = count == 0 && !into.is_empty();
        if is_end && (self.0.header().is_some_and(says) || !self.0.get_mut().fill_buf()?.is_empty())
        {
            return Err(io::Error::other("it is not packed as `writ` packs it"));
        }
        Ok(count)
    }
}
