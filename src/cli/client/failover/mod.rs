//! The `failover` command. It has no source to attach to, so it runs in this process.

mod request;
mod text;

use std::sync::Arc;

use serde_json::json;

use super::connection::Spinner;
use super::show;
use super::view::View;
use crate::cli::args::{FailoverArgs, Output};
use crate::cli::exit::Health;
use crate::cli::interrupt::Interrupt;
use crate::control::{Failure, say};

pub(super) async fn run(args: FailoverArgs, mut interrupt: Interrupt) -> Result<Health, Failure> {
    let (view, output) = (View::new(None, args.verbose), Output { json: args.output.json });
    let (mut failover, has_plan) = request::of(args)?;
    let spinner = Arc::new(Spinner::new());
    let shown = Arc::downgrade(&spinner);
    failover.listing = failover.listing.on_progress(move |done, total| {
        shown.upgrade().inspect(|it| it.show(&json!({ "looked_at": done, "of": total })));
    });
    let run = async {
        if !has_plan {
            failover.recall_mapping().await.iter().for_each(say);
        }
        failover.run().await
    };
    let report = tokio::select! {
        report = Box::pin(run) => report?,
        () = interrupt.wait() => return Err(Failure::interrupted("before the failover was complete")),
    };
    drop(spinner);
    show::print(&json!(report), &output, |out, report| {
        show::wrapped(out, |out| view.fit(out, |out, view| text::write(out, report, view)))
    })
}
