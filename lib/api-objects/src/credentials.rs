//! The resources of the store with the records of client certificates and revocations.
//!
//! The API does not serve them, so no user can write, delete or revert a record. Their names have no group, so no custom
//! resource can take them.

/// The certificates that the cluster has issued or seen, and the tokens that their users have requested.
pub const CREDENTIALS: &str = "credentials";
/// The revoked certificates, users and sessions.
pub const REVOCATIONS: &str = "revocations";
/// Both resources.
pub const RESOURCES: [&str; 2] = [REVOCATIONS, CREDENTIALS];

/// Whether a resource of the store is one of the two.
pub fn is_record(resource: &str) -> bool {
    RESOURCES.contains(&resource)
}

/// The key in `spec.extra` of a SubjectAccessReview with which a node agent passes on the certificate of its client, in base64.
/// The API server denies the review if the certificate is revoked.
pub const REVIEWED_CERTIFICATE: &str = "kontiki.local/client-certificate";
/// How long a node agent serves a client after it has sent such a review. A revocation waits for the end of this time.
pub const REVIEW_VALID: std::time::Duration = std::time::Duration::from_secs(5);
