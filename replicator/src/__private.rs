//! What only georepl's own crates and tests use. It can change in any release.

pub use crate::failback::conflict::has_conflict;
pub use crate::failback::received::{Received, checksum_of};
pub use crate::failback::record::is_resend_announced;
pub use crate::failback::seeks::note_seek;
pub use crate::failback::standing::{Comparison, CursorState, Standing};
pub use crate::producer::watermarks::{
    Fallback, read_watermark, read_watermarks, report_rejoin, without,
};
pub use crate::producer::{LogsReceiver, Watermarks, received_by, received_by_view};
pub use crate::source::managed::fetch_entry;
pub use crate::source::topic_log::TopicLog;
pub use crate::verify::continuation::{Continuation, ContinuationSearch, Originals};
pub use crate::verify::filtered::count_filtered;
