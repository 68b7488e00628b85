//! Uses every public item of each release. A compile error here is a breaking change.
//!
//! Nothing in it runs, so `.ci/run` only type-checks it.

#![allow(warnings, clippy::all, clippy::pedantic, clippy::nursery, reason = "generated code")]

mod of_0_1_0 {
    include!("../fixtures/released/api.rs");
}

mod of_0_1_1 {
    include!("../fixtures/released/0.1.1/api.rs");
}

mod of_0_1_2 {
    include!("../fixtures/released/0.1.2/api.rs");
}

mod of_0_1_3 {
    include!("../fixtures/released/0.1.3/api.rs");
}

mod of_0_1_4 {
    include!("../fixtures/released/0.1.4/api.rs");
}
