"""Makes server certificates with the openssl command, as database administrators do."""

import os
import shutil

from testkit import tools

CA = "basicConstraints=critical,CA:TRUE"
LEAF = "basicConstraints=CA:FALSE"
LOCALHOST = "subjectAltName=DNS:localhost"
ELSEWHERE = "subjectAltName=DNS:db.example.org"


def make_certificates(directory):
    """Writes NAME.key, NAME.crt and NAME.chain, which also has the issuers below the root."""
    chains = {}

    def openssl(line):
        tools.run("openssl", *line.split(), cwd=directory)

    def make(name, issuer, *extensions, subject="localhost", days=2, key="ec -pkeyopt ec_paramgen_curve:P-256", signature=""):
        """Without extensions, OpenSSL before 3.2 makes a certificate of X.509 version 1."""
        openssl(f"req -new -nodes -newkey {key} -keyout {name}.key -out {name}.csr -subj /CN={subject}")
        (directory / "extensions").write_text("\n".join(extensions))
        signer = f"-CA {issuer}.crt -CAkey {issuer}.key -CAcreateserial" if issuer else f"-signkey {name}.key"
        openssl(f"x509 -req -in {name}.csr -out {name}.crt -days {days} {signer} {signature} {'-extfile extensions' if extensions else ''}")
        chain = (directory / f"{name}.crt").read_text() + chains.get(issuer, "")
        (directory / f"{name}.chain").write_text(chain)
        chains[name] = chain if issuer else ""

    def make_issuer(name, issuer, *extensions, **options):
        """Also issues NAME-v1 and NAME-v3, because the edge verifies the two versions with different code."""
        make(name, issuer, *extensions, **{"subject": name, **options})
        make(f"{name}-v1", name)
        make(f"{name}-v3", name, LOCALHOST)

    # From "Creating Certificates" in the PostgreSQL manual.
    openssl("req -new -x509 -days 365 -nodes -text -out manual.crt -keyout manual.key -subj /CN=localhost")
    shutil.copy(directory / "manual.crt", directory / "manual.chain")

    make_issuer("root", None, CA, key="rsa:2048")
    make_issuer("intermediate", "root", CA)
    make("rsa-v1", "root", key="rsa:2048")
    make("common-name", "root", LEAF)
    make("cloud-sql", "root", LEAF, subject="acme-prod:orders")
    make("p521", None, CA, subject="p521", key="ec -pkeyopt ec_paramgen_curve:P-521")
    make("p521-v1", "p521")
    make("sha512-v1", "intermediate", signature="-sha512")
    make("pss-v1", "root", signature="-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest")
    make("pss-long-salt-v1", "root", signature="-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:max")
    make("pss-key", "root", LOCALHOST, key="rsa-pss -pkeyopt rsa_keygen_bits:2048")
    make("policies", "root", LOCALHOST, "certificatePolicies=critical,1.2.3.4")
    make("netscape-server", "root", LOCALHOST, "nsCertType=server")
    assert "Version: 1 " in tools.run("openssl", "x509", "-in", directory / "rsa-v1.crt", "-noout", "-text")

    make("other", None, CA, subject="other")
    make("expired", "root", days=-1)
    make("elsewhere", "root", ELSEWHERE)
    make("client", "root", LOCALHOST, "extendedKeyUsage=clientAuth")
    make("signing", "root", LOCALHOST, "keyUsage=digitalSignature")
    make("wrong-usage", "root", LOCALHOST, "keyUsage=cRLSign", key="rsa:2048")
    make("netscape-client", "root", LOCALHOST, "nsCertType=client")
    make_issuer("client-root", None, CA, "extendedKeyUsage=clientAuth")
    make_issuer("critical-root", None, CA, "1.2.3.4=critical,ASN1:NULL")
    make_issuer("forged", None, CA, subject="root", key="rsa:2048")
    make_issuer("leaf", "root", LEAF)
    make_issuer("old-leaf", "root")
    make_issuer("constrained", "root", CA, "nameConstraints=permitted;DNS:example.org")
    make_issuer("expired-root", None, CA, days=-1)
    make_issuer("pinned", None, LEAF, ELSEWHERE)
    make("flat-root", None, f"{CA},pathlen:0", subject="flat-root")
    make_issuer("too-deep", "flat-root", CA)

    def make_ca_file(name, issuer, revoked):
        """Writes NAME.crt, which has the root and a revocation list of `issuer`."""
        (directory / f"{name}.index").touch()
        (directory / "ca.cnf").write_text(f"[ca]\ndefault_ca=own\n[own]\ndatabase={name}.index\ndefault_md=sha256\ndefault_crl_days=2\n")
        authority = f"ca -config ca.cnf -cert {issuer}.crt -keyfile {issuer}.key"
        openssl(f"{authority} -revoke {revoked}.crt")
        openssl(f"{authority} -gencrl -out {name}.crl")
        (directory / f"{name}.crt").write_text((directory / "root.crt").read_text() + (directory / f"{name}.crl").read_text())

    make_ca_file("revokes-v1", "root", "root-v1")
    make_ca_file("revokes-v3", "intermediate", "intermediate-v3")
    make_ca_file("revokes-intermediate", "root", "intermediate")
    (directory / "damaged-list.crt").write_text((directory / "revokes-v1.crt").read_text().replace("CRL-----\n", "CRL-----\n!", 1))

    if os.geteuid() == 0:
        for key in directory.glob("*.key"):
            shutil.chown(key, "postgres")
