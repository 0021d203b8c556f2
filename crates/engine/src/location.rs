//! Finds the lines of a module's source in a stack trace, through its inline source map if it has one.

use std::cell::{LazyCell, RefCell};
use std::collections::HashMap;

use sourcemap::DecodedMap;

const INLINE_MAP: &str = "//# sourceMappingURL=data:application/json;";

/// A module's file name and source map, for error locations.
#[derive(Debug)]
pub(crate) struct SourceFile {
    pub(crate) name: String,
    /// The encoded source map. It is decoded again whenever a location is missing from `shown`, because
    /// the decoded form is larger than the module and is not worth keeping.
    map_url: Option<String>,
    /// Resolved locations, by line and column.
    shown: RefCell<HashMap<(u32, u32), String>>,
}

impl SourceFile {
    pub(crate) fn new(module: &str, source: &str) -> Self {
        let base64 = (source.rsplit_once(INLINE_MAP))
            .and_then(|(_, rest)| rest.lines().next()?.split_once("base64,"));
        Self {
            name: format!("{module}.js"),
            shown: RefCell::default(),
            map_url: base64.map(|(_, map)| format!("data:application/json;base64,{}", map.trim())),
        }
    }

    /// Returns the frames of `stack` that are in this module, as `file:line`, innermost first. Frames in
    /// bundled libraries (`node_modules/`) are moved to the end.
    pub(crate) fn frames(&self, stack: &str) -> Vec<String> {
        let map = LazyCell::new(|| sourcemap::decode_data_url(self.map_url.as_deref()?).ok());
        let mut shown = self.shown.borrow_mut();
        let show = |place| {
            let look_up = || self.show(map.as_ref(), place);
            shown.entry(place).or_insert_with(look_up).clone()
        };
        let places = stack.lines().filter_map(|frame| self.place_of(frame));
        let mut frames: Vec<_> = places.map(show).collect();
        frames.sort_by_key(|frame| frame.contains("node_modules/"));
        frames
    }

    /// Extracts the line and column from a stack frame such as `at decide (seats.js:12:7)`. Returns `None`
    /// if the frame is in another file.
    fn place_of(&self, frame: &str) -> Option<(u32, u32)> {
        let (_, place) = frame.trim_end_matches(')').rsplit_once(['(', ' '])?;
        let mut numbers = place.strip_prefix(&self.name)?.split(':').skip(1);
        let line = numbers.next()?.parse().ok()?;
        let column = numbers.next().and_then(|it| it.parse().ok());
        Some((line, column.unwrap_or(1)))
    }

    fn show(&self, map: Option<&DecodedMap>, (line, column): (u32, u32)) -> String {
        let (line0, column0) = (line.saturating_sub(1), column.saturating_sub(1));
        // Accept only tokens on this line. For a column before the first token, the lookup returns the last token of
        // the previous line.
        let on_line = |column| {
            map?.lookup_token(line0, column)
                .filter(|it| it.get_dst_line() == line0)
        };
        let token = on_line(column0).or_else(|| on_line(u32::MAX));
        match token.and_then(|it| Some((it.get_source()?, it.get_src_line()))) {
            Some((file, line)) => format!("{file}:{}", line + 1),
            None => format!("{}:{line}", self.name),
        }
    }
}
