//! Request heads, chunked bodies and HTTP/2 frame headers.
//!
//! The result must not depend on how the bytes are cut into reads, and hyper's parser must agree
//! with ours on every head that we let through.

use crate::http::request::framing::{HeadScanner, MAX_FIELDS, Scanned, target_of};
use crate::http::server::chunks::ChunkTracker;
use crate::http::server::frames::FrameTracker;

const MAX_HEAD_BYTES: usize = 32 * 1024;

/// The first byte is the size of a read.
pub fn check(input: &[u8]) {
    let Some((read_size, bytes)) = input.split_first() else {
        return;
    };
    let read_size = usize::from(*read_size).max(1);
    head(bytes, read_size);
    chunks(bytes, read_size);
    frames(bytes, read_size);
}

fn head(bytes: &[u8], read_size: usize) {
    let whole = HeadScanner::default().scan(bytes, MAX_HEAD_BYTES);
    let mut scanner = HeadScanner::default();
    let ends = (0..bytes.len()).step_by(read_size).chain([bytes.len()]);
    let in_pieces = ends
        .map(|end| scanner.scan(&bytes[..end], MAX_HEAD_BYTES))
        .find(|scanned| *scanned != Scanned::Partial);
    assert_eq!(whole, in_pieces.unwrap_or(Scanned::Partial));
    if let Some(path) = target_of(bytes) {
        assert!(path.starts_with('/'));
    }
    if let Scanned::Complete(length, _) = whole {
        let mut fields = [httparse::EMPTY_HEADER; MAX_FIELDS];
        let mut request = httparse::Request::new(&mut fields);
        assert_eq!(request.parse(bytes), Ok(httparse::Status::Complete(length)));
        let target = request.path.expect("a complete head has a target");
        assert!(http::Uri::try_from(target).is_ok(), "{target}");
    }
}

fn chunks(bytes: &[u8], read_size: usize) {
    let whole = ChunkTracker::default().advance(bytes);
    let mut tracker = ChunkTracker::default();
    let mut pieces = bytes.chunks(read_size).enumerate();
    let in_pieces = pieces.find_map(|(index, piece)| {
        let end = tracker.advance(piece).transpose()?;
        Some(end.map(|end| index * read_size + end))
    });
    assert_eq!(whole, in_pieces.transpose());
}

fn frames(bytes: &[u8], read_size: usize) {
    let (mut whole, mut in_pieces) = (FrameTracker::default(), FrameTracker::default());
    whole.advance(bytes);
    for piece in bytes.chunks(read_size) {
        in_pieces.advance(piece);
    }
    assert_eq!(format!("{whole:?}"), format!("{in_pieces:?}"));
}
