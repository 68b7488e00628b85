//! The envelope of the checkpoints that a plain log stores: a format version, a CRC32C and a protobuf record.

use std::io;

const VERSION: u8 = 1;

pub(crate) fn encode(record: &impl prost::Message) -> Vec<u8> {
    let record = record.encode_to_vec();
    [&[VERSION][..], &crc32c::crc32c(&record).to_be_bytes(), &record].concat()
}

pub(crate) fn decode<R: prost::Message + Default>(checkpoint: &[u8]) -> io::Result<R> {
    let damaged = || invalid("the checkpoint is damaged; restore it from a backup");
    let ([version, checksum @ ..], record) =
        checkpoint.split_first_chunk::<5>().ok_or_else(damaged)?;
    if crc32c::crc32c(record) != u32::from_be_bytes(*checksum) {
        return Err(damaged());
    }
    if *version != VERSION {
        return Err(invalid(format!("the checkpoint has format {version}; upgrade georepl")));
    }
    R::decode(record).map_err(|_| damaged())
}

pub(crate) fn invalid(message: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.to_string())
}
