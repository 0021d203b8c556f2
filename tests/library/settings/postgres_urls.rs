//! The PostgreSQL URLs of providers are accepted, and a refusal names its cause.

use phalanx_projection::StoreAddress;
use sqlx::postgres::PgSslMode;

#[test]
fn urls_of_providers_and_other_clients_are_accepted() {
    for (tail, needs_tls) in [
        (
            "ep-a-1.neon.example/db?sslmode=require&channel_binding=require",
            true,
        ),
        (
            "ep-a-1.neon.example/db?sslmode=require&options=endpoint%3Dep-a-1",
            true,
        ),
        (
            "pooler.supabase.example:5432/postgres?sslmode=require&supa=base-pooler.x",
            true,
        ),
        (
            "rds.example:5432/db?sslmode=verify-full&sslrootcert=global-bundle.pem",
            true,
        ),
        ("azure.example/db?ssl=true", true),
        ("heroku.example:5432/db?sslmode=no-verify", true),
        ("digitalocean.example:25060/defaultdb?sslmode=require", true),
        (
            "h.example/db?sslrootcert=system&sslnegotiation=direct",
            true,
        ),
        ("h.example/db?channel_binding=require", true),
        ("h.example/db?gssencmode=require", true),
        ("h.example/db?sslaccept=strict", true),
        (
            "h.example/db?schema=public&connection_limit=5&pool_timeout=2&pgbouncer=true",
            false,
        ),
        (
            "h.example/db?connect_timeout=10&target_session_attrs=read-write",
            false,
        ),
        (
            "h.example/db?sslmode=allow&gssencmode=disable&keepalives=1",
            false,
        ),
    ] {
        let url = format!("postgresql://user.ref:s3cret@{tail}");
        let Ok(StoreAddress::Postgres(options)) = StoreAddress::parse(&url) else {
            panic!("{tail} is refused");
        };
        let is_optional = matches!(options.get_ssl_mode(), PgSslMode::Prefer);
        assert_eq!(is_optional, !needs_tls, "{tail}");
        assert_eq!(StoreAddress::shown(&url), url.replace("s3cret", "***"));
    }
    for (tail, reason) in [
        ("a.example:5432,b.example:5432/db", "several hosts"),
        ("h.example/db?sslmdoe=require", "misspelt"),
        ("h.example/db?sslpassword=s3cret", "not supported"),
        ("h.example/db?sslcrl=revoked.pem", "revocation"),
    ] {
        let url = format!("postgres://u:s3cret@{tail}");
        let error = StoreAddress::parse(&url).expect_err(tail);
        assert!(error.contains(reason), "{tail}: {error}");
        assert_eq!(StoreAddress::shown(&url), "(not shown)");
    }
}

#[test]
fn a_refused_url_has_its_cause_named() {
    for (url, reason) in [
        ("postgres://u:s3/cret@h/d", "%2F"),
        ("postgres://h/d?service=app", "`service`"),
        ("postgres://h/d?requirepeer=postgres", "`requirepeer`"),
        ("postgres://h/d?hostaddr=h", "hostaddr"),
        ("postgres://u@/d?host=a,b", "several hosts"),
        ("postgres://u:%ff@h/d", "UTF-8"),
    ] {
        let error = StoreAddress::parse(url).expect_err(url);
        assert!(error.contains(reason), "{url}: {error}");
    }
}
