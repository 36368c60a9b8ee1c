//! The protocol between a PostgreSQL backend and the engine: typed, versioned, bounded.
//!
//! A frame is `length: u32`, `kind: u8`, `seq: u32`, payload; integers little-endian, `length` counts
//! everything after itself. Control payloads are JSON; Arrow payloads are encapsulated Arrow IPC messages
//! (metadata and body as in an IPC stream, without end-of-stream marker), so both ends decode them with `arrow-ipc`.
//! `seq` numbers a client's requests from 1; a reply carries the number of the request it answers.
//!
//! The client sends one request and gets one response, except that [`Kind::Cancel`], [`Kind::CloseStream`],
//! [`Kind::CloseInputs`], [`Kind::TableContext`], [`Kind::Settle`], [`Kind::Fallback`] and the three input frames have no response. A streamed input
//! is sent after its `Exec`. That `Exec` may fail before the input ends, and the engine then discards the rest.

mod messages;

use std::io::{self, Read, Write};

use serde::{Serialize, de::DeserializeOwned};

pub use messages::*;

/// Version in the hello; the engine refuses any other.
pub const PROTOCOL_VERSION: u32 = 2;
/// Largest `length` either end accepts, in bytes.
pub const FRAME_MAX_BYTES: usize = 256 * 1024 * 1024;
/// The size at which a sender closes an Arrow batch. A larger row is sent as a batch of its own.
pub const BATCH_TARGET_BYTES: usize = 1024 * 1024;
/// Bytes of `kind` and `seq`, which the length counts.
const COUNTED_HEAD_BYTES: usize = 5;

/// The type of a frame. The values are part of the wire format and must not change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum Kind {
    /// JSON [`Hello`]. Response: `Ready`.
    Hello = 1,
    /// Empty; cancels the request whose number is this frame's `seq`. It bypasses the queue.
    Cancel = 2,
    /// JSON [`Query`]. Response: `Schema`.
    Query = 3,
    /// JSON [`StreamId`]. Response: `Batch` or `End`.
    Fetch = 4,
    /// JSON [`StreamId`].
    CloseStream = 5,
    /// JSON [`Exec`]. Response: `Done`.
    Exec = 6,
    /// `input: u64`, Arrow IPC schema message.
    InputOpen = 7,
    /// `input: u64`, Arrow IPC record batch message.
    InputData = 8,
    /// `input: u64`: the input is complete.
    InputEnd = 9,
    /// JSON [`crate::commit::Plan`], or null for the embedded lake. It prepares the commit of the write transaction and
    /// ends every read snapshot. Response: `Done`, with JSON [`Committed`].
    Commit = 10,
    /// Empty; rolls everything back, removes staged objects, ends every read snapshot. Response: `Done`.
    Rollback = 11,
    /// JSON [`Stats`]. Response: `TableStats`.
    Stats = 12,
    /// JSON [`TableContext`], for the request that follows.
    TableContext = 13,
    /// JSON [`Settle`]: the outcome of the PostgreSQL transaction that sent the last `Commit`.
    Settle = 14,
    /// JSON [`Undo`]. Response: `Done`.
    Undo = 15,
    /// JSON [`Deltas`], for the metrics. Response: `Done`.
    Deltas = 16,
    /// JSON [`FallbackCause`], for the metrics. It has no response.
    Fallback = 32,
    /// JSON [`crate::upkeep::Upkeep`]. Response: `Done`, with the JSON result of the request.
    Upkeep = 20,
    /// JSON [`crate::write::Write`]. Response: `Done`, with JSON [`crate::write::Written`].
    Write = 21,
    /// JSON [`crate::write::Stage`]. Response: `Done`.
    Stage = 22,
    /// JSON [`StreamId`]. Response: `End`, with the statistics so far. The stream stays open.
    Progress = 23,
    /// JSON [`crate::ident::TableRef`]. Response: `Done`, with the JSON number of bytes that were cached.
    Prewarm = 24,
    /// JSON [`crate::vector::Inspection`]. Response: `Done`, with a JSON object.
    Vectors = 40,
    /// JSON [`StreamId`]. It lets other connections fetch from the stream, which then stays open after its end.
    /// Response: `Done`, with the JSON key of the stream.
    Share = 25,
    /// JSON [`SharedFetch`]. It needs no `Hello`. Response: `Schema`, `Batch` or `End`.
    FetchShared = 26,
    /// The JSON number of an open input. It lets other connections add rows to the input. Response: `Done`, with the
    /// JSON key of the input.
    ShareInput = 27,
    /// `key: u64`, Arrow IPC record batch message. It needs no `Hello`, and has no response.
    SharedInputData = 28,
    /// The JSON key of an input. It needs no `Hello`. Response: `Done`, once the input has this connection's rows.
    SharedInputEnd = 29,
    /// JSON [`crate::commit::Protocol`]. Response: `Done`, with the JSON result of the request.
    Protocol = 41,
    /// JSON [`crate::history::History`]. Response: `Done`, with a JSON list of states.
    History = 30,
    /// JSON [`crate::files::Request`], whose step determines the response.
    Files = 42,
    /// JSON [`Describe`]. Response: `Done`, with JSON [`Description`].
    Describe = 43,
    /// A [`crate::index::seek::Seek`]. Response: `Done`, with a [`crate::index::seek::Reply`].
    Seek = 44,
    /// JSON [`crate::index::requests::Request`]. Response: `Done`, with the JSON result of the request.
    Index = 45,
    /// JSON [`crate::rollup::Request`]. Response: `Done`, with the JSON result of the request.
    Rollups = 46,
    /// JSON [`crate::block_ranges::Request`]. Response: `Done`, with the JSON result of the request.
    BlockRanges = 47,
    /// A JSON list of inputs that no query reads any more.
    CloseInputs = 48,
    /// The JSON UUID of a table. It removes the table's indexes and empties the caches, and needs no lake. Response: `Done`.
    Erase = 49,

    /// JSON [`Ready`].
    Ready = 65,
    /// JSON [`Failure`].
    Error = 66,
    /// Arrow IPC schema message.
    Schema = 67,
    /// Arrow IPC record batch message.
    Batch = 68,
    /// JSON [`End`].
    End = 69,
    /// JSON [`Done`].
    Done = 70,
    /// JSON [`TableStats`].
    TableStats = 71,
    /// JSON boolean: whether the request is waiting for a place. This is not the response, which still follows. Only a
    /// [`Query`] with a [`Weight`] and its `Fetch` get it.
    Queued = 72,
}

impl TryFrom<u8> for Kind {
    type Error = io::Error;

    fn try_from(value: u8) -> Result<Self, io::Error> {
        use Kind::*;
        [
            Hello,
            Cancel,
            Query,
            Fetch,
            CloseStream,
            Exec,
            InputOpen,
            InputData,
            InputEnd,
            Commit,
            Rollback,
            Stats,
            TableContext,
            Settle,
            Undo,
            Deltas,
            Fallback,
            Upkeep,
            Kind::Write,
            Stage,
            Progress,
            Prewarm,
            Vectors,
            Share,
            FetchShared,
            ShareInput,
            SharedInputData,
            SharedInputEnd,
            Protocol,
            History,
            Files,
            Describe,
            Seek,
            Index,
            Rollups,
            BlockRanges,
            CloseInputs,
            Erase,
            Ready,
            Kind::Error,
            Schema,
            Batch,
            End,
            Done,
            TableStats,
            Queued,
        ]
        .into_iter()
        .find(|kind| *kind as u8 == value)
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, format!("unknown frame kind {value}")))
    }
}

/// One frame as read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Frame {
    pub kind: Kind,
    pub seq: u32,
    pub payload: Vec<u8>,
}

impl Frame {
    /// Decodes a JSON payload.
    pub fn json<T: DeserializeOwned>(&self) -> io::Result<T> {
        serde_json::from_slice(&self.payload).map_err(|e| io::Error::new(io::ErrorKind::InvalidData, e))
    }

    /// Splits the payload of an `Input*` frame into the input's number and the rest.
    pub fn input(&self) -> io::Result<(u64, &[u8])> {
        match self.payload.split_first_chunk::<8>() {
            Some((id, rest)) => Ok((u64::from_le_bytes(*id), rest)),
            None => Err(io::Error::new(io::ErrorKind::InvalidData, "input frame without an input number")),
        }
    }
}

/// Encodes a frame whose payload is the concatenation of `parts`.
pub fn encode(kind: Kind, seq: u32, parts: &[&[u8]]) -> Vec<u8> {
    let length = COUNTED_HEAD_BYTES + parts.iter().map(|p| p.len()).sum::<usize>();
    let mut out = Vec::with_capacity(4 + length);
    out.extend_from_slice(&u32::try_from(length).unwrap_or(u32::MAX).to_le_bytes());
    out.push(kind as u8);
    out.extend_from_slice(&seq.to_le_bytes());
    for part in parts {
        out.extend_from_slice(part);
    }
    out
}

/// Encodes a frame with a JSON payload.
pub fn encode_json<T: Serialize>(kind: Kind, seq: u32, value: &T) -> Vec<u8> {
    let json = serde_json::to_vec(value).expect("protocol types always serialise");
    encode(kind, seq, &[&json])
}

/// Bytes in front of a payload: length, kind, seq.
pub const HEAD_BYTES: usize = 9;

/// Decodes the head of a frame into kind, request number and length of the payload in bytes.
/// Errors when the frame would exceed [`FRAME_MAX_BYTES`], is too short, or has an unknown kind.
pub fn decode_head(head: [u8; HEAD_BYTES]) -> io::Result<(Kind, u32, usize)> {
    let [a, b, c, d, kind, seq @ ..] = head;
    let length = decode_length([a, b, c, d])?;
    Ok((Kind::try_from(kind)?, u32::from_le_bytes(seq), length - COUNTED_HEAD_BYTES))
}

fn decode_length(prefix: [u8; 4]) -> io::Result<usize> {
    let length = u32::from_le_bytes(prefix) as usize;
    if (COUNTED_HEAD_BYTES..=FRAME_MAX_BYTES).contains(&length) {
        Ok(length)
    } else {
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("frame length {length} is out of bounds")))
    }
}

/// Reads one frame from a blocking stream; `None` at a clean end of stream.
pub fn read(from: &mut impl Read) -> io::Result<Option<Frame>> {
    let mut prefix = [0; 4];
    match from.read_exact(&mut prefix) {
        Err(e) if e.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }
    // Reject an invalid length now, because the rest of the header may never arrive.
    decode_length(prefix)?;
    let mut head = [0; HEAD_BYTES];
    head[..4].copy_from_slice(&prefix);
    from.read_exact(&mut head[4..])?;
    let (kind, seq, length) = decode_head(head)?;
    let mut payload = vec![0; length];
    from.read_exact(&mut payload)?;
    Ok(Some(Frame { kind, seq, payload }))
}

/// Writes one encoded frame to a blocking stream.
pub fn write(to: &mut impl Write, frame: &[u8]) -> io::Result<()> {
    to.write_all(frame)?;
    to.flush()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes() {
        assert_eq!(
            encode_json(Kind::Fetch, 7, &StreamId { stream: 3 }),
            b"\x11\x00\x00\x00\x04\x07\x00\x00\x00{\"stream\":3}"
        );
        assert_eq!(
            encode(Kind::InputEnd, 258, &[&9u64.to_le_bytes()]),
            b"\x0d\x00\x00\x00\x09\x02\x01\x00\x00\x09\x00\x00\x00\x00\x00\x00\x00"
        );
    }

    #[test]
    fn frames_round_trip() {
        let bytes = encode(Kind::Batch, u32::MAX, &[b"ab", b"", b"c"]);
        let frame = read(&mut bytes.as_slice()).unwrap().unwrap();
        assert_eq!(frame, Frame { kind: Kind::Batch, seq: u32::MAX, payload: b"abc".to_vec() });
        assert!(read(&mut [].as_slice()).unwrap().is_none());
    }

    #[test]
    fn bad_lengths_and_kinds_are_refused() {
        for length in [4u32, u32::MAX] {
            let mut head = [0; HEAD_BYTES];
            head[..4].copy_from_slice(&length.to_le_bytes());
            head[4] = Kind::Fetch as u8;
            assert!(decode_head(head).is_err());
        }
        assert!(read(&mut b"\x05\x00\x00\x00\xff\x00\x00\x00\x00".as_slice()).is_err());
        assert!(read(&mut b"\x09\x00\x00\x00\x04\x00".as_slice()).is_err());
    }

    #[test]
    fn debug_output_shows_no_credential() {
        let lake = Lake {
            warehouse: "wh".into(),
            catalog_auth: CatalogAuth::Bearer { token: "hunter22".into() },
            ..Lake::default()
        };
        assert!(!format!("{lake:?}").contains("hunter22"));
        assert_eq!(lake.secrets(), ["hunter22"]);
    }
}
