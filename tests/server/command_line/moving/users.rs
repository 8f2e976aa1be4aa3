//! Certificates that people make with openssl, and kubeconfigs that they merge.

use super::*;

/// A CA of a company's directory, and a user with the usual recipe, which writes X.509 version 1 before OpenSSL 3.2.
const OWN_CA: &str = "
mkdir -m 700 -p own/server/pki
new='-newkey ec -pkeyopt ec_paramgen_curve:P-521 -nodes'
openssl req -x509 $new -days 1000 -subj /DC=example/DC=corp/CN=Cluster -keyout own/server/pki/ca.key -out own/server/pki/ca.crt
openssl req -new $new -subj /O=system:masters/CN=kim -keyout kim.key -out kim.csr
openssl x509 -req -in kim.csr -CA own/server/pki/ca.crt -CAkey own/server/pki/ca.key -set_serial 1 -out kim.crt";

const WHO: &str = "auth whoami -o 'jsonpath={.status.userInfo.username}'";

#[tokio::test]
async fn a_user_of_an_own_ca_signs_in_and_merges_two_clusters() -> Result<()> {
    let site = Site::new()?;
    site.run(OWN_CA)?;
    let _server = site.serve("own").await?;

    site.run(
        "cp kubeconfig kim; export KUBECONFIG=kim
        kubectl config set-credentials kim --client-certificate kim.crt --client-key kim.key
        kubectl config set-context --current --user kim",
    )?;

    assert_eq!(site.run(&format!("kubectl --kubeconfig kim {WHO}"))?, "kim");

    site.run(
        "curl -fsS --noproxy '*' --tls-max 1.2 --cacert own/server/pki/ca.crt --cert kim.crt --key kim.key \
         $(kubectl config view -o 'jsonpath={..server}')/api/v1/secrets",
    )?;

    let dev = DevServer::start(&[])?;
    std::fs::copy(&dev.kubeconfig, site.file("dev"))?;

    for (cluster, file) in [("kim", "jane-own"), ("dev", "jane-dev")] {
        site.run(&format!(
            "kontiki kubeconfig create jane --role view -A --kubeconfig {cluster} --file {file}"
        ))?;
    }

    site.run("KUBECONFIG=kubeconfig:dev:jane-own:jane-dev kubectl config view --flatten >merged")?;

    for file in ["kubeconfig", "dev", "jane-own", "jane-dev"] {
        let merged =
            format!("--kubeconfig merged --context $(kubectl --kubeconfig {file} config current-context)");

        assert_eq!(
            site.run(&format!("kubectl {merged} config view --minify --raw"))?,
            site.run(&format!("kubectl --kubeconfig {file} config view --minify --raw"))?
        );
    }

    Ok(())
}
