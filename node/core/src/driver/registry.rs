//! The macro [`subsystems`], which derives `Core` and everything that visits all subsystems from
//! one list.
//!
//! What runs after every batch of inputs makes no indirect calls.

/// An entry has the subsystem's field, type and constructor, and then any of these, in this order:
///
/// | key | meaning |
/// |---|---|
/// | `tables` | its fields of the type `Operations`. They get answers, timeouts, epochs and news of peers |
/// | `pending` | whether it has work besides ready operations. Its turn must make this false |
/// | `turn` | does its work; called only if it has any |
/// | `timer` | when it needs `timeout` or a turn next |
/// | `timeout` | called when any timer of the node has expired |
/// | `check` | asserts its invariants, after every batch of inputs |
macro_rules! subsystems {
    (
        fn new($($parameter:ident: $parameter_type:ty),*);
        for $core:ident;
        $($name:ident: $type:ty = $new:expr => {
            $(tables: [$($($table:ident).+),+],)?
            $(pending: $pending:expr,)?
            $(turn: $turn:expr,)?
            $(timer: $timer:expr,)?
            $(timeout: $timeout:expr,)?
            $(check: $check:expr,)?
        })*
    ) => {
        /// The node's core. The crate's documentation says how to drive it.
        #[derive(Debug)]
        pub struct Core {
            $(pub(crate) $name: $type,)*
        }

        impl Core {
            pub(crate) fn with_subsystems($(#[allow(unused_mut, reason = "some are")] mut $parameter: $parameter_type),*) -> Result<Self, StartError> {
                Ok(Self { $($name: $new,)* })
            }

            /// Gives each subsystem that has work a turn. Returns whether there was one.
            pub(super) fn give_turns(&mut self) -> bool {
                let ($core, mut has_worked) = (self, false);
                $(if false $($(|| $core.$name.$($table).+.has_ready())+)? $(|| $pending)? {
                    has_worked = true;
                    $($turn;)?
                })*
                has_worked
            }

            /// When the next timer of any subsystem or operation expires.
            pub(super) fn next_timer(&self) -> Option<Instant> {
                let ($core, mut first) = (self, None);
                $($($(first = earlier(first, $core.$name.$($table).+.poll_timeout());)+)?)*
                $($(first = earlier(first, $timer);)?)*
                first
            }

            pub(super) fn time_out_subsystems(&mut self) {
                let $core = self;
                $($($timeout;)?)*
            }

            pub(super) fn check_subsystems(&self) {
                let $core = self;
                $($($check;)?)*
            }

            /// The table whose range has this id of an operation.
            pub(super) fn table_of(&mut self, id: u64) -> Option<(&mut dyn Table, &Kernel)> {
                $($($(if self.$name.$($table).+.owns(id) {
                    return Some((&mut self.$name.$($table).+, &self.kernel));
                })+)?)*
                None
            }

            pub(super) fn for_each_table(&mut self, mut visit: impl FnMut(&mut dyn Table, &Kernel)) {
                $($($(visit(&mut self.$name.$($table).+, &self.kernel);)+)?)*
            }

            /// Whether the request `op` to `to` is still open.
            pub(crate) fn is_open(&self, op: u64, to: NodeId) -> bool {
                $($($(if self.$name.$($table).+.owns(operation_of(op)) {
                    return self.$name.$($table).+.is_open(op, to);
                })+)?)*
                false
            }

            /// Everything in flight, including work for peers and repair.
            pub fn operations(&self) -> usize {
                [$($($(self.$name.$($table).+.len(),)+)?)*].iter().sum()
            }
        }
    };
}

pub(super) use subsystems;
