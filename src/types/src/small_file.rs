//! Reads a file that is meant to be small, such as settings or a certificate. The caller opens it.

use std::io::{self, ErrorKind, Read};

use crate::limits::SMALL_FILE_BYTES_MAX;

/// Reads to the end. Fails after [`SMALL_FILE_BYTES_MAX`], also for a device or a pipe, whose length is unknown.
pub fn bytes(file: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if file.take(SMALL_FILE_BYTES_MAX as u64 + 1).read_to_end(&mut bytes)? > SMALL_FILE_BYTES_MAX {
        let text = format!("it is larger than the limit of {} MiB", SMALL_FILE_BYTES_MAX >> 20);
        return Err(io::Error::new(ErrorKind::FileTooLarge, text));
    }
    Ok(bytes)
}

/// As [`bytes`], for text.
pub fn text(file: impl Read) -> io::Result<String> {
    let text = String::from_utf8(bytes(file)?);
    text.map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not text in UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_read_up_to_the_limit_and_an_endless_one_is_refused() {
        let full = text(io::repeat(b'#').take(SMALL_FILE_BYTES_MAX as u64));
        assert_eq!(full.unwrap().len(), SMALL_FILE_BYTES_MAX);
        let error = text(io::repeat(b'#')).unwrap_err();
        assert_eq!(error.to_string(), "it is larger than the limit of 1 MiB");
    }
}
