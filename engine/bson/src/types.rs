//! The types of BSON, with their numbers, names and order.

macro_rules! types {
    ($($variant:ident = $byte:literal, $name:literal, rank $rank:literal;)*) => {
        /// The type of a value. The discriminant is the type's byte in BSON.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        pub enum Type {
            $(#[doc = concat!("The type `", $name, "`.")] $variant = $byte,)*
        }

        impl Type {
            /// Returns the type that `byte` stands for in BSON.
            #[inline]
            pub fn from_byte(byte: u8) -> Option<Self> {
                match byte {
                    $($byte => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// Returns the type with this [`name`](Self::name). `number` is not a type.
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => None,
                }
            }

            /// Returns the alias that `$type` and error messages use.
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)*
                }
            }

            /// Returns the type's place in BSON order. Types of equal rank compare by value.
            ///
            /// Ranks are part of the format of keys.
            #[inline]
            pub const fn rank(self) -> u8 {
                match self {
                    $(Self::$variant => $rank,)*
                }
            }
        }
    };
}

types! {
    MinKey = 0xFF, "minKey", rank 0x08;
    Undefined = 0x06, "undefined", rank 0x10;
    Null = 0x0A, "null", rank 0x18;
    Int32 = 0x10, "int", rank 0x20;
    Int64 = 0x12, "long", rank 0x20;
    Double = 0x01, "double", rank 0x20;
    Decimal128 = 0x13, "decimal", rank 0x20;
    String = 0x02, "string", rank 0x40;
    Symbol = 0x0E, "symbol", rank 0x40;
    Document = 0x03, "object", rank 0x48;
    Array = 0x04, "array", rank 0x50;
    Binary = 0x05, "binData", rank 0x58;
    ObjectId = 0x07, "objectId", rank 0x60;
    Bool = 0x08, "bool", rank 0x68;
    DateTime = 0x09, "date", rank 0x70;
    Timestamp = 0x11, "timestamp", rank 0x78;
    Regex = 0x0B, "regex", rank 0x80;
    DbPointer = 0x0C, "dbPointer", rank 0x88;
    Code = 0x0D, "javascript", rank 0x90;
    CodeWithScope = 0x0F, "javascriptWithScope", rank 0x98;
    MaxKey = 0x7F, "maxKey", rank 0xF0;
}

impl Type {
    /// Returns the number that `$type` uses: the type's byte, but -1 for MinKey.
    pub fn code(self) -> i32 {
        i32::from(self as i8)
    }

    /// Returns the type with this [`code`](Self::code).
    pub fn from_code(code: i64) -> Option<Self> {
        Self::from_byte(i8::try_from(code).ok()? as u8)
    }

    /// Returns whether this is one of the four numeric types.
    #[inline]
    pub fn is_number(self) -> bool {
        self.rank() == Self::Double.rank()
    }
}

impl std::fmt::Display for Type {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}
