//! Every file that a user writes for the server, in the forms in which editors, Windows and spreadsheets save it. Each form
//! gives the same result, or an error that names the file and the fix.

use access::pki::{CertificateAuthority, IssuedCertificate, JoinToken};
use access::text_file;
use apiserver::{
    ExternalAuthenticators, TokenWebhook, read_audit_policy, read_authentication, read_authorizers,
    read_token_file,
};
use std::error::Error;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

/// Reads a file and prints what was understood.
type Reader = fn(&Path) -> Result<String, Box<dyn Error>>;

/// A way to save a text: its name, and the bytes it gives.
type Form = (&'static str, fn(&str) -> Vec<u8>);

/// Forms that are accepted.
const FORMS: [Form; 8] = [
    ("UTF-8 with a byte-order mark", |text| {
        format!("\u{feff}{text}").into_bytes()
    }),
    ("UTF-16, little-endian", |text| {
        utf16(&format!("\u{feff}{text}"), u16::to_le_bytes)
    }),
    ("UTF-16, big-endian", |text| {
        utf16(&format!("\u{feff}{text}"), u16::to_be_bytes)
    }),
    ("PowerShell", |text| {
        utf16(&format!("\u{feff}{}", windows(text)), u16::to_le_bytes)
    }),
    ("line ends of Windows", |text| windows(text).into_bytes()),
    ("blank lines at the end", |text| {
        format!("{text}\n\n").into_bytes()
    }),
    ("a blank line of Windows at the end", |text| {
        format!("{}\r\n", windows(text)).into_bytes()
    }),
    ("no newline at the end", |text| {
        text.trim_end().as_bytes().to_vec()
    }),
];

/// Forms that are refused.
const REFUSED: [Form; 2] = [
    ("UTF-16 without a byte-order mark", |text| {
        utf16(text, u16::to_le_bytes)
    }),
    ("a code page of Windows", |text| {
        [text.as_bytes(), b"# caf\xe9\n"].concat()
    }),
];

fn windows(text: &str) -> String {
    text.replace('\n', "\r\n")
}

fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(bytes).collect()
}

const TOKENS: &str = "t1,jane,u1,\"a,b\"\nt2,joe,u2\n";

const AUTHENTICATION: &str = "\
apiVersion: apiserver.config.k8s.io/v1
kind: AuthenticationConfiguration
jwt:
- issuer:
    url: https://idp.example
    audiences: [kontiki]
  claimMappings:
    username: {claim: sub, prefix: 'oidc:'}
";

const AUTHORIZATION: &str = "\
apiVersion: apiserver.config.k8s.io/v1
kind: AuthorizationConfiguration
authorizers:
- {type: Node, name: node}
- {type: RBAC, name: rbac}
";

const AUDIT: &str = "\
apiVersion: audit.k8s.io/v1
kind: Policy
rules:
- level: Metadata
";

const WEBHOOK: &str = "\
apiVersion: v1
kind: Config
current-context: hook
contexts:
- {name: hook, context: {cluster: hook, user: me}}
clusters:
- {name: hook, cluster: {server: 'https://hook.example', certificate-authority: ca.crt}}
users:
- {name: me, user: {client-certificate: me.crt, client-key: me.key, tokenFile: token}}
";

fn webhook(path: &Path) -> Result<String, Box<dyn Error>> {
    let kubeconfig = path.with_file_name("hook.yaml");

    let webhook = TokenWebhook {
        kubeconfig,
        version: "v1".to_owned(),
        cache_ttl: Duration::ZERO,
    };

    ExternalAuthenticators::new(&[], Some(&webhook))?;
    Ok("a webhook".to_owned())
}

fn join_token(path: &Path) -> Result<String, Box<dyn Error>> {
    let token = JoinToken::parse(&text_file::read(path)?);
    Ok(token.ok_or("no token")?.to_string())
}

/// An authority's certificate and key, as in the data directory of a server.
fn authority(path: &Path) -> Result<String, Box<dyn Error>> {
    text_file::read(path)?;
    let read = |name: &str| std::fs::read(path.with_file_name(name));
    let issued = IssuedCertificate::from_pem(&read("own.crt")?, &read("own.key")?).ok_or("not PEM")?;
    Ok(CertificateAuthority::from_issued(issued)?.pin()?)
}

#[test]
fn files_are_read_in_the_forms_in_which_people_save_them() {
    let folder = tempfile::tempdir().expect("a temporary directory");
    let own = CertificateAuthority::create("own", jiff::Timestamp::now()).expect("an authority");

    let client = own
        .client("me", None, jiff::Timestamp::now())
        .expect("a certificate");

    let token = JoinToken::generate(&own).expect("a token");

    let files: [(&str, String, Reader); 12] = [
        ("tokens.csv", TOKENS.into(), |path| {
            let file = read_token_file(path)?;
            Ok(format!("{:?} {:?}", file.user("t1"), file.user("t2")))
        }),
        ("authentication.yaml", AUTHENTICATION.into(), |path| {
            let read = read_authentication(path)?;
            Ok(format!("{:?}", read.jwt))
        }),
        ("authorization.yaml", AUTHORIZATION.into(), |path| {
            Ok(format!("{:?}", read_authorizers(path)?))
        }),
        ("audit.yaml", AUDIT.into(), |path| {
            Ok(read_audit_policy(path)?.trim_end().to_owned())
        }),
        ("hook.yaml", WEBHOOK.into(), webhook),
        ("ca.crt", own.certificate_pem(), webhook),
        ("me.crt", client.certificate_pem(), webhook),
        ("me.key", client.key_pem(), webhook),
        ("token", "secret\n".into(), webhook),
        ("join-token", format!("{token}\n"), join_token),
        ("own.crt", own.certificate_pem(), authority),
        ("own.key", own.issued().key_pem(), authority),
    ];

    for (name, text, _) in &files {
        std::fs::write(folder.path().join(name), text).expect("written");
    }

    let mut wrong = String::new();

    for (name, text, read) in &files {
        let path = folder.path().join(name);
        let want = read(&path).unwrap_or_else(|error| panic!("{name}: {error}"));

        for (form, save) in FORMS {
            std::fs::write(&path, save(text)).expect("written");

            match read(&path) {
                Ok(got) if got == want => {}
                Ok(got) => writeln!(wrong, "{name}, {form}: {got}").expect("a string"),
                Err(error) => writeln!(wrong, "{name}, {form}: {error}").expect("a string"),
            }
        }

        for (form, save) in REFUSED {
            std::fs::write(&path, save(text)).expect("written");
            let error = read(&path).expect_err(form).to_string();

            if !error.contains(&path.display().to_string()) || !error.contains("UTF-8") {
                writeln!(wrong, "{name}, {form}: {error}").expect("a string");
            }
        }

        std::fs::write(&path, text).expect("written");
    }

    assert!(wrong.is_empty(), "{wrong}");
}
