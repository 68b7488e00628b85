//! `demo --http`: serves west's status page, and slows the demo down so that it can be watched.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use georepl::replicator::{Reason, Replicator, Wake};
use georepl::{Admin, Manager};

use super::pipeline::Pipeline;
use crate::control::Failure;
use crate::http::{Condition, Host, Sample, Server, Settings, install_recorder};

struct Demo {
    admin: Admin,
    remote: Arc<str>,
    replicators: Vec<(Arc<str>, Replicator)>,
}

/// Call it before the regions are opened, so that their metrics are recorded.
pub(super) async fn bind(address: SocketAddr) -> Result<Server, Failure> {
    install_recorder();
    Ok(Server::bind(address, Settings::default()).await?)
}

pub(super) fn show(server: &mut Server, pipelines: &mut [Pipeline]) {
    pipelines.iter_mut().for_each(|pipeline| pipeline.is_watched = true);
    let regions = &pipelines[0].regions;
    let replicator = |it: &Pipeline| (it.topic.as_str().into(), it.replicator.clone());
    server.attach(Arc::new(Demo {
        admin: Admin::new(Manager::new(regions.west.clone())),
        remote: regions.east.name().clone(),
        replicators: pipelines.iter().map(replicator).collect(),
    }));
    pipelines[0].display.line(&format!("the status page is at http://{}/", server.address()));
}

impl Host for Demo {
    fn admin(&self) -> &Admin {
        &self.admin
    }

    fn samples(&self) -> Vec<Sample> {
        let sample = |(topic, replicator): &(Arc<str>, Replicator)| {
            let (why, stats) = (replicator.why(), replicator.stats());
            let condition = match why.reason {
                Reason::Stopped(_) => Condition::Paused,
                _ if why.wake == Wake::Operator => Condition::Stuck,
                Reason::Connecting { .. } | Reason::Refused { .. } => Condition::Retrying,
                _ => Condition::Ok,
            };
            Sample {
                topic: topic.clone(),
                remote: self.remote.clone(),
                condition,
                reason: why.reason.name(),
                why: why.to_string(),
                backlog: why.backlog,
                lag: Duration::from_secs(stats.replication_delay_in_seconds),
                published: [stats.msg_out_count, stats.bytes_out_count],
            }
        };
        self.replicators.iter().map(sample).collect()
    }
}
