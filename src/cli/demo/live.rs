//! `demo --http`: serves west's status page, and slows the demo down so that it can be watched.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use georepl::replicator::Replicator;
use georepl::{Admin, Manager};

use super::pipeline::Pipeline;
use crate::control::Failure;
use crate::http::{Host, Sample, Server, Settings, install_recorder};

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
            let (diagnosis, stats) = (replicator.diagnose(), replicator.stats());
            Sample {
                topic: topic.clone(),
                remote: self.remote.clone(),
                condition: diagnosis.state().into(),
                reason: diagnosis.name(),
                why: diagnosis.to_string(),
                finding: None,
                quarantine: replicator.quarantine().len(),
                backlog: diagnosis.why.backlog,
                is_backlog_unknown: false,
                lag: Duration::from_secs(stats.replication_delay_in_seconds),
                published: [stats.msg_out_count, stats.bytes_out_count],
            }
        };
        self.replicators.iter().map(sample).collect()
    }
}
