use super::*;

fn environment(name: &str) -> Option<String> {
    let pairs = [
        ("ETCDCTL_ENDPOINTS", "a:1,b:2"),
        ("ETCDCTL_CACERT", "/ca"),
        ("ETCDCTL_COMMAND_TIMEOUT", "9s"),
        ("ETCDCTL_KEEPALIVE_TIME", "2s"),
        ("ETCDCTL_WRITE_OUT", "json"),
        ("ETCDCTL_USER", "root"),
        ("ETCDCTL_PASSWORD", "a:b"),
        ("ETCDCTL_HEX", "true"),
        ("ETCDCTL_CERT", ""),
    ];
    pairs.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned())
}

#[tokio::test]
async fn without_flags_the_defaults_apply() {
    let connection = ConnectionFlags::default().resolve(|_| None).await.unwrap();
    assert_eq!(connection, Connection::default());
    assert_eq!(connection.endpoints, ["127.0.0.1:2379"]);
    assert_eq!((connection.dial_timeout.as_secs(), connection.command_timeout.as_secs()), (2, 5));
    assert_eq!((connection.keepalive_time.as_secs(), connection.keepalive_timeout.as_secs()), (10, 5));
}

#[tokio::test]
async fn flags_override_the_environment() {
    let flags = ConnectionFlags {
        endpoints: Some(vec!["flag:1".into()]),
        command_timeout: Some(Duration::from_secs(7)),
        hex: Some(false),
        ..ConnectionFlags::default()
    };
    let connection = flags.resolve(environment).await.unwrap();
    assert_eq!(connection.endpoints, ["flag:1"]);
    assert_eq!(connection.command_timeout, Duration::from_secs(7));
    assert_eq!(connection.verification, Some(ServerVerification::File("/ca".into())));
    assert_eq!(connection.printer, Printer { format: Format::Json, hex: false });
    let connection = ConnectionFlags::default().resolve(environment).await.unwrap();
    assert_eq!(connection.endpoints, ["a:1", "b:2"]);
    assert_eq!(connection.command_timeout, Duration::from_secs(9));
    assert_eq!(connection.keepalive_time, KEEPALIVE_TIME_MIN);
    assert!(connection.printer.hex);
    assert_eq!(connection.user, Some(User { name: "root".into(), password: Password::new("a:b".into()) }));
}

#[tokio::test]
async fn some_flags_enable_tls() {
    let endpoint = |url: &str| ConnectionFlags { endpoints: Some(vec![url.into()]), ..ConnectionFlags::default() };
    let identity = ConnectionFlags { cert: Some("c".into()), key: Some("k".into()), ..ConnectionFlags::default() };
    let cases = [
        (endpoint("127.0.0.1:1"), None),
        (endpoint("http://127.0.0.1:1"), None),
        (endpoint("https://127.0.0.1:1"), Some(ServerVerification::System)),
        (identity, Some(ServerVerification::System)),
        (
            ConnectionFlags { insecure_transport: Some(false), ..ConnectionFlags::default() },
            Some(ServerVerification::System),
        ),
        (ConnectionFlags { insecure_transport: Some(true), ..ConnectionFlags::default() }, None),
        (ConnectionFlags { insecure_skip_tls_verify: Some(true), ..ConnectionFlags::default() }, None),
        (
            ConnectionFlags { insecure_skip_tls_verify: Some(true), ..endpoint("https://127.0.0.1:1") },
            Some(ServerVerification::Insecure),
        ),
        (
            ConnectionFlags { cacert: Some("/ca".into()), ..ConnectionFlags::default() },
            Some(ServerVerification::File("/ca".into())),
        ),
    ];
    for (flags, expected) in cases {
        let shown = format!("{flags:?}");
        assert_eq!(flags.resolve(|_| None).await.unwrap().verification, expected, "{shown}");
    }
}

#[tokio::test]
async fn a_certificate_needs_its_key() {
    let half = ConnectionFlags { cert: Some("c".into()), ..ConnectionFlags::default() };
    assert!(half.resolve(|_| None).await.is_err());
}

#[tokio::test]
async fn a_password_comes_separately_or_after_a_colon() {
    let read = async |name: &str, password: Option<&str>| {
        let user = user(Some(Secret(name.into())), password.map(|one| Secret(one.into())), "").await.unwrap();
        user.unwrap()
    };
    let expected = |name: &str, password: &str| User { name: name.into(), password: Password::new(password.into()) };
    assert_eq!(read("a:b:c", None).await, expected("a", "b:c"));
    assert_eq!(read("a:b", Some("c")).await, expected("a:b", "c"));
    assert_eq!(read("a", Some("c")).await, expected("a", "c"));
    assert_eq!(user(None, Some(Secret("c".into())), "").await.unwrap(), None);
}
