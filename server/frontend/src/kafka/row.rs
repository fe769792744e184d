//! A row of the [API table](super::apis), and the macro that expands the table.

use millpond_kafka::Api;

/// How one API is served.
#[derive(Clone, Copy, Debug)]
pub(super) struct Row {
    /// Key, name and served versions.
    pub(super) api: Api,
    /// Whether the handler runs in the reader instead of the writer.
    pub(super) is_immediate: bool,
    pub(super) needs_login: bool,
    pub(super) needs_served_version: bool,
    pub(super) is_cancellable: bool,
}

impl Row {
    pub(super) const fn deferred(api: Api) -> Self {
        Self {
            api,
            is_immediate: false,
            needs_login: true,
            needs_served_version: true,
            is_cancellable: false,
        }
    }

    pub(super) const fn immediate(api: Api) -> Self {
        Self { is_immediate: true, ..Self::deferred(api) }
    }

    /// Serves the API to unauthenticated clients too.
    pub(super) const fn before_login(self) -> Self {
        Self { needs_login: false, ..self }
    }

    /// Passes unsupported versions to the handler instead of closing the connection.
    pub(super) const fn any_version(self) -> Self {
        Self { needs_served_version: false, ..self }
    }

    /// Cancels the handler when the connection closes. For requests that can wait long.
    pub(super) const fn cancellable(self) -> Self {
        Self { is_cancellable: true, ..self }
    }
}

/// Expands the table to `ROWS` and one `match` per column that holds code. The identifiers between
/// the bars name the arguments that this code may use.
macro_rules! apis {
    (
        |$frontend:ident, $conn:ident, $request:ident, $now:ident, $permit:ident|
        immediate {$(
            $i_name:ident $i_min:tt ..= $i_max:tt $([$($i_flag:ident),+])? => $i_handler:expr;
        )+}
        deferred {$(
            $name:ident $min:tt ..= $max:tt $([$($flag:ident),+])? => $handler:expr
            $(, memory: $memory:expr)?;
        )+}
    ) => {
        #[expect(non_upper_case_globals, reason = "Kafka's names")]
        mod key {
            $(pub(super) const $i_name: i16 = super::Api::named(stringify!($i_name)).key;)+
            $(pub(super) const $name: i16 = super::Api::named(stringify!($name)).key;)+
        }

        static ROWS: &[Row] = &[
            $(Row::immediate(Api::named(stringify!($i_name)).limited_to($i_min, $i_max))
                $($(.$i_flag())+)?,)+
            $(Row::deferred(Api::named(stringify!($name)).limited_to($min, $max))
                $($(.$flag())+)?,)+
        ];

        /// Runs the handler of an immediate request.
        pub(super) async fn handle_immediate(
            $frontend: &Rc<Frontend>,
            $conn: &Rc<Conn>,
            $request: Request,
            $now: Nanos,
        ) -> Result<(), Closed> {
            match $request.api.key {
                $(key::$i_name => $i_handler,)+
                key => Err(WireError::Api { key }.into()),
            }
        }

        /// Runs the handler of a deferred request.
        pub(super) async fn handle_deferred(
            $frontend: &Rc<Frontend>,
            $conn: &Conn,
            $request: Request,
            $permit: &mut RequestPermit,
        ) -> Result<Reply, WireError> {
            match $request.api.key {
                $(key::$name => $handler.map(Reply::from),)+
                key => Err(WireError::Api { key }),
            }
        }

        /// Evaluates the `memory` column for a deferred request.
        pub(super) fn estimate_memory(
            $frontend: &Frontend,
            $conn: &Conn,
            $request: &Request,
        ) -> usize {
            match $request.api.key {
                $($(key::$name => $memory,)?)+
                _ => 0,
            }
        }
    };
}

pub(super) use apis;
