//! A short life of a cluster: the steps that bring more data to a node than its change log holds.

/// The tier `system` leaves this to the tier `soak`.
mod soak {
    use clap::ValueEnum;
    use starling_chaos::life::{Kind, Settings, Step, run};

    #[test]
    fn no_neighbour_repair_move_or_restore_takes_records_away() {
        let settings = Settings {
            seed: 1,
            steps: vec![
                Step::Write,
                Step::Flood,
                Step::Damage,
                Step::Wipe,
                Step::Replace,
                Step::Backup,
                Step::Restore,
                Step::Republish,
                Step::Erase,
            ],
            keyspaces: Kind::value_variants().to_vec(),
            change_log_mib: 1,
            libraries: Vec::new(),
            program: None,
            keep: false,
            narrate: |line| eprintln!("{line}"),
        };
        if let Err(failure) = run(&settings) {
            panic!("{failure}");
        }
    }
}
