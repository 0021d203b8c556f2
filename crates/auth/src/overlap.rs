//! Finds policy patterns that can give different callers the same ids or rows.

use std::collections::{BTreeMap, BTreeSet};

use super::pattern::Pattern;
use super::permission::Grant;
use super::policy::Policy;

/// Two patterns as text, in order.
pub(super) type Pair = [String; 2];

/// A pair of patterns that overlap, and that the policy does not list in `allow_overlaps`.
#[derive(Debug)]
pub(super) struct Overlap {
    pair: Pair,
    /// The line of one of the permissions.
    pub(super) line: usize,
    pub(super) description: String,
    /// False if each pattern is one whole placeholder. Such values share a space on purpose, as an owner that is either
    /// a user or a team.
    is_mistake: bool,
}

pub(super) fn pair(patterns: [&Pattern; 2]) -> Pair {
    let mut pair = patterns.map(Pattern::to_string);
    pair.sort();
    pair
}

/// What a pattern selects from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Space<'a> {
    Ids,
    Column(&'a str),
    Subscriptions,
}

/// A permission's pattern that depends on the caller.
#[derive(Debug, PartialEq, Eq)]
struct Selector<'a> {
    space: Space<'a>,
    /// The name of the aggregate type or view that the permission applies to; `None` if it has no fixed name.
    name: Option<&'a str>,
    pattern: &'a Pattern,
}

impl<'a> Selector<'a> {
    fn of(grant: &'a Grant) -> Option<Self> {
        let (space, name, pattern) = match grant {
            Grant::Command([kind, id, _], _)
            | Grant::Read([kind, id])
            | Grant::History([kind, id])
            | Grant::Events([kind, id])
            | Grant::Erase([kind, id]) => (Space::Ids, kind.constant(), id),
            Grant::Rows(view, filter) => {
                (Space::Column(&filter.name), view.constant(), &filter.value)
            }
            Grant::Subscription(name) => (Space::Subscriptions, None, name),
            _ => return None,
        };
        // Skip an id pattern that is just `{claim:NAME}`. Such a claim lists the caller's ids explicitly, so if two
        // callers share an id, that is deliberate.
        let lists_ids = pattern.is_one_claim() && matches!(space, Space::Ids | Space::Column("id"));
        (pattern.has_placeholder() && !lists_ids).then_some(Self {
            space,
            name,
            pattern,
        })
    }

    fn overlaps(&self, other: &Self) -> bool {
        self.space == other.space
            && self.name.zip(other.name).is_none_or(|(a, b)| a == b)
            && self.pattern.overlaps(other.pattern)
    }
}

/// Renders the pattern, replacing each claim that is read from a view with that view's name. Claims from the same view
/// then compare equal, because they are just different levels of access to the same values.
fn with_view_names(policy: &Policy, pattern: &Pattern) -> String {
    policy
        .claims
        .iter()
        .fold(pattern.to_string(), |text, (name, (_, source))| {
            text.replace(
                &format!("{{claim:{name}}}"),
                &format!("{{view:{}}}", source.view),
            )
        })
}

/// One overlap per pair of patterns, naming the first permissions that use them.
pub(super) fn find(policy: &Policy) -> Vec<Overlap> {
    let mut earlier: Vec<(Selector<'_>, String)> = Vec::new();
    let mut found: BTreeMap<Pair, Overlap> = BTreeMap::new();
    for role in policy.roles.values() {
        for (grant, line) in role.grants.iter().zip(&role.lines) {
            let Some(own) = Selector::of(grant) else {
                continue;
            };
            let place = format!("`{grant}` of the role {:?}", role.name);
            for (other, other_place) in earlier.iter().filter(|(it, _)| it.overlaps(&own)) {
                let pair = pair([own.pattern, other.pattern]);
                if policy.allowed_overlaps.contains(&pair)
                    || with_view_names(policy, own.pattern)
                        == with_view_names(policy, other.pattern)
                {
                    continue;
                }
                found.entry(pair.clone()).or_insert_with(|| Overlap {
                    pair,
                    line: *line,
                    description: format!(
                        "{other_place} and {place} can give different callers access to the same data"
                    ),
                    is_mistake: !(own.pattern.is_one_placeholder() && other.pattern.is_one_placeholder()),
                });
            }
            if earlier.iter().all(|(it, _)| *it != own) {
                earlier.push((own, place));
            }
        }
    }
    found.into_values().collect()
}

/// The overlaps for which the policy is refused, by line. The last one has the remedy for all.
pub(super) fn mistakes(policy: &Policy) -> Vec<(usize, String)> {
    let mut pairs: BTreeSet<Pair> = policy.allowed_overlaps.clone();
    let mut mistakes = Vec::new();
    for overlap in find(policy).into_iter().filter(|it| it.is_mistake) {
        pairs.insert(overlap.pair);
        mistakes.push((overlap.line, overlap.description));
    }
    if let Some((_, last)) = mistakes.iter_mut().max() {
        last.push_str(&format!(
            "; give each pattern a prefix of its own, as in `u-{{subject}}` and `t-{{claim:tenant}}!*`. If the overlap is \
             meant, or no caller can choose such a name, put this line above the policy's first section: \
             allow_overlaps = {}",
            serde_json::json!(pairs)
        ));
    }
    mistakes
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many overlaps a policy is refused for, or else warned of.
    fn count(text: &str) -> usize {
        match Policy::parse("policy.toml".as_ref(), text) {
            Ok(policy) => find(&policy).len(),
            Err(error) => error.to_string().matches("to the same data").count(),
        }
    }

    #[test]
    fn claims_of_one_view_do_not_overlap_in_the_same_form() {
        for (view, rest, overlaps) in [("v", "!*", 0), ("w", "!*", 1), ("v", "~*", 1)] {
            let text = format!(
                "claims.teams = {{ view = 'v', principal = 'members', value = 'id' }}
                claims.owned = {{ view = '{view}', principal = 'owner', value = 'id' }}
                [roles.r]
                allow = ['read:a/{{claim:teams}}!*', 'erase:a/{{claim:owned}}{rest}']"
            );
            assert_eq!(count(&text), overlaps, "{text}");
        }
    }

    #[test]
    fn patterns_overlap_if_different_callers_can_get_one_id() {
        for (a, b, overlap) in [
            ("read:a/{subject}", "read:a/{subject}~*", true),
            ("read:a/{subject}!*", "erase:*/{claim:t}!*", true),
            ("read:a/{subject}", "command:a/{claim:t}!*/*", true),
            ("read:a/{subject}~*", "read:a/{subject}:*", true),
            ("read:a/{subject}", "read:a/t-{claim:t}", true),
            (
                "read:a/{claim:t}!{subject}",
                "read:a/{claim:t}!{subject}~*",
                true,
            ),
            ("view:v?owner={subject}", "view:v?owner={claim:t}", true),
            ("subscription:{subject}", "subscription:{claim:t}-*", true),
            ("read:a/{subject}", "history:a/{subject}", false),
            ("read:a/{subject}", "read:b/{subject}~*", false),
            ("read:a/{subject}", "read:a/*", false),
            ("read:a/{subject}", "read:a/{claim:accounts}", false),
            ("read:a/u-{subject}", "read:a/t-{claim:t}!*", false),
            ("read:a/{subject}.user", "read:a/{claim:t}.team", false),
            ("read:a/{claim:t}!*", "read:a/{claim:t}!{subject}", false),
            ("view:v?from={subject}", "view:v?to={claim:t}", false),
        ] {
            for allow in [[a, b], [b, a]] {
                let text = format!("[roles.r]\nallow = {allow:?}");
                assert_eq!(count(&text), usize::from(overlap), "{allow:?}");
            }
        }
    }
}
