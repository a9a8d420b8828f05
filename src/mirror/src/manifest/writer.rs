//! Writes the lines of a manifest.

use std::io::{self, BufWriter, Write};

use data_encoding::HEXLOWER;
use ministry_types::limits::MANIFEST_LINE_BYTES_MAX;
use ministry_types::text::printable_json;
use ring::digest::{Context, SHA256};
use serde::Serialize;

use super::format::{EntryLine, Line, Seal, Signed, SignedLine, VERSION};
use crate::entry::Entry;
use crate::signing::SigningKey;

pub struct Writer<'a> {
    out: BufWriter<&'a mut (dyn Write + Send)>,
    hash: Context,
}

impl<'a> Writer<'a> {
    pub fn begin(out: &'a mut (dyn Write + Send), source: &str) -> io::Result<Writer<'a>> {
        let mut writer = Writer { out: BufWriter::new(out), hash: Context::new(&SHA256) };
        writer.line(&Line::Manifest {
            version: VERSION,
            source: source.into(),
            snapshot: false,
        })?;
        Ok(writer)
    }

    /// Returns `false`, and writes nothing, if the entry is too large for a line.
    pub fn entry(&mut self, entry: &Entry) -> io::Result<bool> {
        let text = text_of(&Line::Entry(EntryLine::new(entry)))?;
        if text.len() > MANIFEST_LINE_BYTES_MAX {
            return Ok(false);
        }
        self.write(&text)?;
        for (&number, hash) in &entry.blocks {
            self.line(&Line::Block { number, sha256: HEXLOWER.encode(hash) })?;
        }
        Ok(true)
    }

    pub fn end(mut self, omitted: u64, signer: Option<(&SigningKey, u64)>) -> io::Result<()> {
        if omitted > 0 {
            self.line(&Line::Omitted { count: omitted })?;
        }
        let sha256 = HEXLOWER.encode(self.hash.clone().finish().as_ref());
        let signed = signer.map(|(key, serial)| {
            let seal = Seal { serial, sha256: sha256.clone() };
            Signed { serial, ed25519: key.sign(&seal.message()) }
        });
        match signed {
            Some(signed) => self.line(&SignedLine::End { sha256, signed })?,
            None => self.line(&Line::End { sha256 })?,
        }
        self.out.flush()
    }

    fn line(&mut self, line: &impl Serialize) -> io::Result<()> {
        self.write(&text_of(line)?)
    }

    fn write(&mut self, text: &str) -> io::Result<()> {
        self.hash.update(text.as_bytes());
        self.out.write_all(text.as_bytes())
    }
}

fn text_of(line: &impl Serialize) -> io::Result<String> {
    Ok(printable_json(&serde_json::to_string(line)?) + "\n")
}
