//! One short run of each profile.

use starling_sim::plan::Profile;

use crate::runs::{passes, settings};

macro_rules! profiles {
    ($($name:ident: $profile:ident,)*) => {
        // A new profile does not compile until it is listed.
        const _: fn(Profile) = |($(Profile::$profile)|*)| ();
        $(
            #[test]
            fn $name() {
                passes(&settings(1, Profile::$profile, 3, 4, 40));
            }
        )*
    };
}

profiles! {
    all: All,
    disk: Disk,
    net: Net,
    clock: Clock,
    queues: Queues,
    calm: Calm,
    ring: Ring,
    topics: Topics,
    expiry: Expiry,
    erasures: Erasures,
    jobs: Jobs,
    lists: Lists,
    indexes: Indexes,
    machines: Machines,
}
