//! Access control lists (KIP-11, KIP-290), evaluated like Kafka's StandardAuthorizer.
//!
//! An ACL allows or denies a principal an operation on resources of one type, matched by literal
//! name, prefix or wildcard. Deny takes precedence over allow, and the default is deny. Read,
//! Write, Delete and Alter imply Describe; AlterConfigs implies DescribeConfigs.
//!
//! Rules are indexed by resource type, then principal, then name. A check visits only the rules of
//! the principal (and of the wildcard principal) that match the resource, regardless of the total
//! number of ACLs.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::IpAddr,
    ops::Bound,
};

/// The one resource of type [`ResourceType::Cluster`].
pub const CLUSTER: &str = "kafka-cluster";
/// Wildcard that matches every name, host or user.
pub const ANY: &str = "*";
/// The wildcard principal.
const ANY_PRINCIPAL: &str = "User:*";
/// Longest name of a resource, in bytes.
pub const RESOURCE_BYTES_MAX: usize = 255;
/// Longest principal, in bytes: `User:` and a name.
pub const PRINCIPAL_BYTES_MAX: usize = 260;

macro_rules! numbered {
    ($(#[$about:meta])* $name:ident {
        $($(#[$each:meta])* $variant:ident = $number:literal $text:literal,)*
    }) => {
        $(#[$about])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name { $($(#[$each])* $variant = $number,)* }

        impl $name {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Returns the code used in the Kafka protocol.
            #[must_use]
            pub fn number(self) -> i8 {
                self as i8
            }

            /// Returns the variant with this Kafka protocol code.
            #[must_use]
            pub fn of_number(number: i8) -> Option<Self> {
                Self::ALL.iter().copied().find(|one| one.number() == number)
            }

            /// Returns the name used in stored records.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// Returns the variant with this name.
            #[must_use]
            pub fn of_name(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|one| one.name() == name)
            }
        }
    };
}

numbered! {
    /// Type of resource that an ACL applies to.
    ResourceType {
        /// A topic.
        Topic = 2 "topic",
        /// A consumer group.
        Group = 3 "group",
        /// The cluster, [`CLUSTER`].
        Cluster = 4 "cluster",
        /// A transactional id.
        TransactionalId = 5 "transactional-id",
        /// A delegation token. Tokens are not supported, so such ACLs have no effect.
        DelegationToken = 6 "delegation-token",
        /// A user, as the owner of delegation tokens. Such ACLs have no effect.
        User = 7 "user",
    }
}

numbered! {
    /// Pattern type of an ACL's resource name.
    Pattern {
        /// Matches the exact name; [`ANY`] matches all names.
        Literal = 3 "literal",
        /// Matches names with this prefix.
        Prefixed = 4 "prefixed",
    }
}

numbered! {
    /// An operation on a resource.
    Operation {
        /// All operations.
        All = 2 "all",
        /// Read.
        Read = 3 "read",
        /// Write.
        Write = 4 "write",
        /// Create.
        Create = 5 "create",
        /// Delete.
        Delete = 6 "delete",
        /// Alter.
        Alter = 7 "alter",
        /// Describe.
        Describe = 8 "describe",
        /// Inter-broker operations.
        ClusterAction = 9 "cluster-action",
        /// Read its settings.
        DescribeConfigs = 10 "describe-configs",
        /// Change its settings.
        AlterConfigs = 11 "alter-configs",
        /// Produce idempotently. Implied by Write on any topic.
        IdempotentWrite = 12 "idempotent-write",
        /// Create delegation tokens.
        CreateTokens = 13 "create-tokens",
        /// Describe delegation tokens.
        DescribeTokens = 14 "describe-tokens",
        /// Prepare a transaction for completion by an external coordinator.
        TwoPhaseCommit = 15 "two-phase-commit",
    }
}

numbered! {
    /// Permission type of an ACL.
    Permission {
        /// Denies the operation.
        Deny = 2 "deny",
        /// Allows the operation.
        Allow = 3 "allow",
    }
}

impl ResourceType {
    /// The operations that apply to a resource of this type, as Kafka's
    /// `AclEntry.supportedOperations` lists them.
    #[must_use]
    pub fn operations(self) -> &'static [Operation] {
        use Operation::{
            Alter, AlterConfigs, ClusterAction, Create, CreateTokens, Delete, Describe,
            DescribeConfigs, DescribeTokens, IdempotentWrite, Read, TwoPhaseCommit, Write,
        };
        match self {
            Self::Topic => {
                &[Read, Write, Create, Delete, Alter, Describe, DescribeConfigs, AlterConfigs]
            }
            Self::Group => &[Read, Delete, Describe, DescribeConfigs, AlterConfigs],
            Self::Cluster => &[
                Create,
                Alter,
                Describe,
                ClusterAction,
                DescribeConfigs,
                AlterConfigs,
                IdempotentWrite,
            ],
            Self::TransactionalId => &[Write, Describe, TwoPhaseCommit],
            Self::DelegationToken => &[Describe],
            Self::User => &[CreateTokens, DescribeTokens],
        }
    }
}

/// One ACL.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Acl {
    /// Resource type.
    pub resource: ResourceType,
    /// Resource name or prefix.
    pub name: String,
    /// Whether `name` is a literal or a prefix.
    pub pattern: Pattern,
    /// `User:` followed by a name, or by [`ANY`] for all users.
    pub principal: String,
    /// An address, or [`ANY`].
    pub host: String,
    /// The operation.
    pub operation: Operation,
    /// Whether the operation is allowed or denied.
    pub permission: Permission,
}

impl Acl {
    /// Validates the ACL and returns its canonical form.
    ///
    /// An ACL that could never match is rejected, so that a deny rule is never silently
    /// ineffective.
    pub fn checked(mut self) -> Result<Self, &'static str> {
        let is_text = |text: &str, max: usize| {
            (1..=max).contains(&text.len()) && !text.chars().any(char::is_control)
        };
        if !is_text(&self.name, RESOURCE_BYTES_MAX) {
            return Err(
                "the resource name must be 1 to 255 bytes long, without control characters",
            );
        }
        if self.resource == ResourceType::Cluster && self.name != CLUSTER {
            return Err("the cluster resource name must be kafka-cluster");
        }
        let user = self.principal.strip_prefix("User:").unwrap_or_default();
        if user.is_empty() || !is_text(&self.principal, PRINCIPAL_BYTES_MAX) {
            return Err(
                "the principal must be User: followed by a name of 1 to 255 bytes, without \
                 control characters",
            );
        }
        self.host = host(&self.host).ok_or("the host must be an IP address or *")?;
        Ok(self)
    }
}

/// Returns the canonical form of a host, since one IP address has several spellings.
fn host(text: &str) -> Option<String> {
    if text == ANY {
        Some(text.to_owned())
    } else {
        Some(text.parse::<IpAddr>().ok()?.to_canonical().to_string())
    }
}

/// Filter that selects ACLs. A field that is `None` matches anything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// Resource type.
    pub resource: Option<ResourceType>,
    /// Resource name.
    pub name: Option<String>,
    /// Matching mode for `name`.
    pub pattern: PatternFilter,
    /// The principal.
    pub principal: Option<String>,
    /// The host.
    pub host: Option<String>,
    /// The operation.
    pub operation: Option<Operation>,
    /// The permission type.
    pub permission: Option<Permission>,
}

/// Matching mode for the resource name of a filter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// ACLs with exactly this name and any pattern type.
    #[default]
    Any,
    /// ACLs that apply to a resource with this name.
    Match,
    /// ACLs with exactly this name and pattern type.
    Exact(Pattern),
}

impl Filter {
    /// Returns whether the filter matches `acl`.
    #[must_use]
    pub fn matches(&self, acl: &Acl) -> bool {
        fn same<T: PartialEq + ?Sized>(wanted: Option<&T>, is: &T) -> bool {
            wanted.is_none_or(|wanted| wanted == is)
        }
        let host = self.host.as_deref().map(|text| host(text).unwrap_or_else(|| text.to_owned()));
        same(self.resource.as_ref(), &acl.resource)
            && self.matches_name(acl)
            && same(self.principal.as_ref(), &acl.principal)
            && same(host.as_ref(), &acl.host)
            && same(self.operation.as_ref(), &acl.operation)
            && same(self.permission.as_ref(), &acl.permission)
    }

    fn matches_name(&self, acl: &Acl) -> bool {
        let name = self.name.as_deref();
        match (self.pattern, acl.pattern) {
            (PatternFilter::Exact(wanted), is) if wanted != is => false,
            (PatternFilter::Match, Pattern::Literal) => {
                name.is_none_or(|name| name == acl.name || acl.name == ANY)
            }
            (PatternFilter::Match, Pattern::Prefixed) => {
                name.is_none_or(|name| name.starts_with(&acl.name))
            }
            (PatternFilter::Any | PatternFilter::Exact(_), _) => {
                name.is_none_or(|name| name == acl.name)
            }
        }
    }
}

/// A rule for one principal and one resource name.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Rule {
    host: String,
    operation: Operation,
    permission: Permission,
}

impl Rule {
    fn applies_to(&self, host: &str, operation: Operation) -> bool {
        (self.host == ANY || self.host == host)
            && (self.operation == Operation::All
                || self.operation == operation
                || self.implies(operation))
    }

    /// Returns whether this rule implicitly allows `operation`. Deny rules imply nothing.
    fn implies(&self, operation: Operation) -> bool {
        self.permission == Permission::Allow
            && match operation {
                Operation::Describe => {
                    matches!(
                        self.operation,
                        Operation::Read | Operation::Write | Operation::Delete | Operation::Alter
                    )
                }
                Operation::DescribeConfigs => self.operation == Operation::AlterConfigs,
                _ => false,
            }
    }
}

/// Rules of one principal and pattern type, keyed by resource name.
type RulesByName = BTreeMap<String, BTreeSet<Rule>>;

/// Rules of one principal about resources of one type.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Rules {
    literal: RulesByName,
    prefixed: RulesByName,
}

impl Rules {
    fn named(&mut self, pattern: Pattern) -> &mut RulesByName {
        match pattern {
            Pattern::Literal => &mut self.literal,
            Pattern::Prefixed => &mut self.prefixed,
        }
    }

    /// Returns all rules that apply to a resource with this name.
    fn matching(&self, name: &str) -> impl Iterator<Item = &Rule> {
        let literal = [self.literal.get(name), self.literal.get(ANY).filter(|_| name != ANY)];
        literal.into_iter().flatten().flatten().chain(prefix_rules(&self.prefixed, name).flatten())
    }
}

/// Returns the rules for each prefix of `name`, longest first.
///
/// After each lookup the search continues from the common prefix of `name` and the key found. The
/// number of lookups thus depends on the matching and common prefixes, not on the total number of
/// keys.
fn prefix_rules<'a>(
    prefixed: &'a RulesByName,
    name: &str,
) -> impl Iterator<Item = &'a BTreeSet<Rule>> {
    let mut end = name.len();
    std::iter::from_fn(move || {
        while end > 0 {
            let (prefix, rules) = prefixed
                .range::<str, _>((Bound::Unbounded, Bound::Included(&name[..end])))
                .next_back()?;
            if name.starts_with(&**prefix) {
                // Any further matching prefix is shorter.
                end = name.floor_char_boundary(prefix.len().saturating_sub(1));
                return Some(rules);
            }
            let common = prefix.bytes().zip(name.bytes()).take_while(|(a, b)| a == b).count();
            end = name.floor_char_boundary(common);
        }
        None
    })
}

/// All ACLs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Acls {
    all: BTreeSet<Acl>,
    rules: BTreeMap<ResourceType, BTreeMap<String, Rules>>,
}

impl Acls {
    /// Returns whether `principal`, connecting from `host`, may perform `operation` on a resource.
    /// The default is deny.
    #[must_use]
    pub fn allows(
        &self,
        principal: &str,
        host: &str,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> bool {
        self.decide(principal, host, operation, resource, name) == Some(Permission::Allow)
    }

    /// Like [`Acls::allows`], but returns `None` if no ACL applies.
    #[must_use]
    pub fn decide(
        &self,
        principal: &str,
        host: &str,
        operation: Operation,
        resource: ResourceType,
        name: &str,
    ) -> Option<Permission> {
        let mut decision = None;
        for rule in self
            .rules_for(principal, resource)
            .flat_map(|rules| rules.matching(name))
            .filter(|rule| rule.applies_to(host, operation))
        {
            if rule.permission == Permission::Deny {
                return Some(Permission::Deny);
            }
            decision = Some(Permission::Allow);
        }
        decision
    }

    /// Returns whether `principal` may perform `operation` on at least one possible resource of
    /// this type.
    #[must_use]
    pub fn allows_some(
        &self,
        principal: &str,
        host: &str,
        operation: Operation,
        resource: ResourceType,
    ) -> bool {
        let applies = |rules: &BTreeSet<Rule>, permission| {
            rules
                .iter()
                .any(|rule| rule.permission == permission && rule.applies_to(host, operation))
        };
        let denied = |name: &str, pattern| {
            self.rules_for(principal, resource).any(|rules| {
                let denies = |rules: &BTreeSet<Rule>| applies(rules, Permission::Deny);
                let all = rules.literal.get(ANY).is_some_and(denies);
                let same =
                    pattern == Pattern::Literal && rules.literal.get(name).is_some_and(denies);
                // A prefix deny does not cancel a wildcard allow: other names remain allowed.
                let is_every = pattern == Pattern::Literal && name == ANY;
                all || same || (!is_every && prefix_rules(&rules.prefixed, name).any(denies))
            })
        };
        self.rules_for(principal, resource).any(|rules| {
            let literal = rules.literal.iter().map(|(name, rules)| (name, rules, Pattern::Literal));
            let prefixed =
                rules.prefixed.iter().map(|(name, rules)| (name, rules, Pattern::Prefixed));
            literal.chain(prefixed).any(|(name, rules, pattern)| {
                applies(rules, Permission::Allow) && !denied(name, pattern)
            })
        })
    }

    /// Returns the rules of `principal` and of the wildcard principal.
    fn rules_for(&self, principal: &str, resource: ResourceType) -> impl Iterator<Item = &Rules> {
        let rules = self.rules.get(&resource);
        let own =
            rules.and_then(|rules| rules.get(principal)).filter(|_| principal != ANY_PRINCIPAL);
        own.into_iter().chain(rules.and_then(|rules| rules.get(ANY_PRINCIPAL)))
    }

    /// Returns the number of ACLs.
    #[must_use]
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns whether there are no ACLs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns whether `acl` is present.
    #[must_use]
    pub fn contains(&self, acl: &Acl) -> bool {
        self.all.contains(acl)
    }

    /// Iterates over all ACLs, grouped by resource.
    pub fn iter(&self) -> impl Iterator<Item = &Acl> {
        self.all.iter()
    }

    /// Adds an ACL unless it is already present.
    pub fn insert(&mut self, acl: Acl) {
        let Acl { resource, name, pattern, principal, host, operation, permission } = acl.clone();
        let rules = self.rules.entry(resource).or_default().entry(principal).or_default();
        rules.named(pattern).entry(name).or_default().insert(Rule { host, operation, permission });
        self.all.insert(acl);
    }

    /// Removes an ACL if it is present.
    pub fn remove(&mut self, acl: &Acl) {
        if !self.all.remove(acl) {
            return;
        }
        let Acl { resource, name, pattern, principal, host, operation, permission } = acl.clone();
        let Some(principals) = self.rules.get_mut(&resource) else { return };
        let Some(rules) = principals.get_mut(&principal) else { return };
        let named = rules.named(pattern);
        if let Some(same) = named.get_mut(&name) {
            same.remove(&Rule { host, operation, permission });
            if same.is_empty() {
                named.remove(&name);
            }
        }
        if *rules == Rules::default() {
            principals.remove(&principal);
        }
        if principals.is_empty() {
            self.rules.remove(&resource);
        }
    }

    /// Panics if an invariant is broken; run after every change in tests and simulation.
    pub fn check(&self) {
        let indexed: usize = self
            .rules
            .values()
            .flat_map(BTreeMap::values)
            .flat_map(|r| r.literal.values().chain(r.prefixed.values()))
            .map(BTreeSet::len)
            .sum();
        assert_eq!(indexed, self.all.len(), "each ACL is indexed as exactly one rule");
    }
}

#[cfg(test)]
mod tests;
