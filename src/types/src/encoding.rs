//! Decoding of the postcard format, with errors that an operator can read.
//!
//! The library's own errors print only the names of their variants, such as `Pop`.

use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::{Deserialize, Serialize};

/// The bytes are no value of the expected type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(&'static str);

impl From<DeserializerError<UnexpectedEnd, !>> for Malformed {
    #[cold]
    fn from(error: DeserializerError<UnexpectedEnd, !>) -> Malformed {
        Malformed(match error {
            DeserializerError::Decode(DecodeError::Pop(_)) => "the bytes end too early",
            DeserializerError::Decode(DecodeError::BadVarint) => "a number is too large",
            DeserializerError::Decode(DecodeError::BadBool | DecodeError::BadOption) => {
                "a flag is neither 0 nor 1"
            }
            DeserializerError::Decode(DecodeError::BadUtf8 | DecodeError::BadChar) => {
                "a text is not UTF-8"
            }
            _ => "a variant is unknown, or a value is not allowed",
        })
    }
}

/// Decodes the value at the start of `bytes`, and returns the bytes behind it too.
pub fn take<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<(T, &'a [u8]), Malformed> {
    Ok(postcard::take_from_bytes(bytes)?)
}

/// Decodes the value at the start of `bytes`. Padding or later fields may follow it.
pub fn decode_first<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, Malformed> {
    take(bytes).map(|(value, _)| value)
}

/// Returns `header`, followed by the encoding of `value`.
///
/// # Panics
///
/// If `value` is not plain data, so that its `Serialize` can fail.
pub fn encode_after<T: Serialize + ?Sized>(header: Vec<u8>, value: &T) -> Vec<u8> {
    postcard::serialize_with_flavor(value, header).expect("plain data always encodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_follows_its_header_and_leaves_what_follows_it() {
        assert_eq!(encode_after(vec![7], &(300u32, "a")), [7, 0xac, 2, 1, b'a']);
        assert_eq!(take::<u32>(&[0xac, 2, 9]), Ok((300, &[9][..])));
        assert_eq!(decode_first::<u32>(&[0xac, 2, 0, 0]), Ok(300));
    }

    #[test]
    fn an_error_names_its_cause() {
        fn cause<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> String {
            decode_first::<T>(bytes).err().unwrap().to_string()
        }
        assert_eq!(cause::<u32>(&[0x80]), "the bytes end too early");
        assert_eq!(cause::<u16>(&[0xff, 0xff, 0x7f]), "a number is too large");
        assert_eq!(cause::<Option<u8>>(&[2, 0]), "a flag is neither 0 nor 1");
        assert_eq!(cause::<String>(&[1, 0xff]), "a text is not UTF-8");
        assert_eq!(
            cause::<Result<u8, u8>>(&[2, 0]),
            "a variant is unknown, or a value is not allowed"
        );
    }
}
