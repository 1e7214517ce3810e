//! A file reader for Parquet that uses positioned reads. The default reader makes four system calls
//! for each page header and four for each page, and most pages here have only a few hundred bytes.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use bytes::Bytes;
use parquet::errors::Result;
use parquet::file::reader::{ChunkReader, Length};

/// The read size for a page header, in bytes. A longer header takes another call.
const PAGE_HEADER_READ_BYTES: usize = 128;

/// A file and a read offset.
pub(super) struct PositionedReader {
    file: Arc<File>,
    at: u64,
}

impl PositionedReader {
    pub(super) fn from_file(file: &File) -> io::Result<Self> {
        Ok(Self { file: Arc::new(file.try_clone()?), at: 0 })
    }
}

impl Read for PositionedReader {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.file.read_at(bytes, self.at).inspect(|read| self.at += *read as u64)
    }
}

impl Length for PositionedReader {
    fn len(&self) -> u64 {
        Length::len(&*self.file)
    }
}

impl ChunkReader for PositionedReader {
    type T = BufReader<Self>;

    fn get_read(&self, at: u64) -> Result<Self::T> {
        Ok(BufReader::with_capacity(
            PAGE_HEADER_READ_BYTES,
            Self { file: Arc::clone(&self.file), at },
        ))
    }

    fn get_bytes(&self, at: u64, length: usize) -> Result<Bytes> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes.into())
    }
}
