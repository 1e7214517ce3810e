//! Strict gzip decoding. Tools disagree about extra members and header fields, so both are rejected.

use std::io::{self, BufRead, BufReader, Read};

use flate2::GzHeader;
use flate2::bufread::GzDecoder;

/// A gzip reader that fails at the end of input if there is a second member or an optional header field.
pub(super) struct StrictGzipReader<R>(GzDecoder<BufReader<R>>);

impl<R: Read> StrictGzipReader<R> {
    pub(super) fn new(file: R) -> Self {
        Self(GzDecoder::new(BufReader::with_capacity(super::BLOCK_BYTES, file)))
    }
}

impl<R: Read> Read for StrictGzipReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.0.read(into)?;
        let says =
            |header: &GzHeader| header.filename().or(header.comment()).or(header.extra()).is_some();
        let is_end = count == 0 && !into.is_empty();
        if is_end && (self.0.header().is_some_and(says) || !self.0.get_mut().fill_buf()?.is_empty())
        {
            return Err(io::Error::other("gzip file has extra members or header fields"));
        }
        Ok(count)
    }
}
