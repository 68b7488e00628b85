//! The server on loopback, with a region in memory.

mod access;
mod api;
mod limits;
mod page;
mod recovery;

use std::sync::Arc;

use georepl::{Admin, Manager, Region};
use georepl_tests::http::Client;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::*;
use crate::config::Secret;

const ORDERS: &str = "/v1/topics/public/default/orders";
const FULL_NAME: &str = "persistent://public/default/orders";

struct TestHost {
    admin: Admin,
    samples: Mutex<Vec<Sample>>,
}

impl Host for TestHost {
    fn admin(&self) -> &Admin {
        &self.admin
    }

    fn samples(&self) -> Vec<Sample> {
        self.samples.lock().clone()
    }
}

struct Fixture {
    server: Server,
    host: Arc<TestHost>,
    anonymous: Client,
    admin: Client,
    runtime: Runtime,
}

/// Each scope's token is its key in the configuration.
fn settings(scopes: &[Scope]) -> Settings {
    let mut settings = Settings::default();
    for scope in scopes {
        let secret: Secret = serde_json::from_value(scope.key().into()).unwrap();
        settings.tokens.add(*scope, &secret, true).unwrap();
    }
    settings
}

impl Fixture {
    /// The region is not attached yet.
    fn starting() -> Self {
        install_recorder();
        let runtime = Runtime::new().unwrap();
        let bind = Server::bind("127.0.0.1:0".parse().unwrap(), settings(&[Scope::Admin]));
        let server = runtime.block_on(bind).unwrap();
        let admin = runtime.block_on(async {
            Admin::new(Manager::new(Arc::new(Region::builder().name("west").in_memory())))
        });
        let host = Arc::new(TestHost { admin, samples: Mutex::default() });
        let anonymous = Client::new(server.address());
        Self { server, host, admin: anonymous.token("token"), anonymous, runtime }
    }

    fn attached(mut self) -> Self {
        self.runtime.block_on(async { self.server.attach(self.host.clone()) });
        self
    }

    fn new() -> Self {
        Self::starting().attached()
    }
}
