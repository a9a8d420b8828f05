//! Writes the lines of a manifest.

use std::io::{self, BufWriter, Write};

use data_encoding::HEXLOWER;
use ministry_types::limits::MANIFEST_LINE_BYTES_MAX;
use ministry_types::text::{PathText, printable_json};
use ring::digest::{Context, SHA256};

use super::format::{EntryLine, Line, VERSION};
use crate::entry::Entry;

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

    pub fn entry(&mut self, entry: &Entry) -> io::Result<()> {
        if self.line(&Line::Entry(EntryLine::new(entry)))? > MANIFEST_LINE_BYTES_MAX {
            let path = entry.path.text();
            return Err(io::Error::other(format!("the attributes of {path} are too large")));
        }
        for (&number, hash) in &entry.blocks {
            self.line(&Line::Block { number, sha256: HEXLOWER.encode(hash) })?;
        }
        Ok(())
    }

    pub fn end(mut self, omitted: u64) -> io::Result<()> {
        if omitted > 0 {
            self.line(&Line::Omitted { count: omitted })?;
        }
        self.line(&Line::End { sha256: HEXLOWER.encode(self.hash.clone().finish().as_ref()) })?;
        self.out.flush()
    }

    fn line(&mut self, line: &Line) -> io::Result<usize> {
        let text = printable_json(&serde_json::to_string(line)?) + "\n";
        self.hash.update(text.as_bytes());
        self.out.write_all(text.as_bytes()).map(|()| text.len())
    }
}
