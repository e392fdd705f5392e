"""The two deployments in docs/server.md: a system unit, and the Compose file with the Dockerfile."""

from __future__ import annotations

import re
import textwrap
from typing import TYPE_CHECKING, Final

import trustme

from simulations.vm.office import PRIVATE_HOST, TEAMMATE
from simulations.vm.report import expect

if TYPE_CHECKING:
    from simulations.vm.office import Office

_CHECKOUT: Final = "/srv/new/checkout"
_UNIT: Final = "p2pmods-seed.service"
_DATA: Final = "/var/lib/p2pmods"
_CONFIG: Final = f"{_DATA}/config.toml"
_SERVER_NAME: Final = "modules.corp.example"  # The guest resolves it to itself.
_RULES: Final = '\n# See SEC-1.\n[[deny]]\nmodule = "a.example"\n\n# See SEC-2.\n[[deny]]\nmodule = "b.example"\n'


def server(office: Office) -> None:
    """A seed runs as the system unit from the manual."""
    check = office.report.check
    root = office.guest.root
    _install_seed(office)
    main_pid = f"systemctl show {_UNIT} --property MainPID"

    with check("the seed joins the team, and copies a module that the teammate downloads"):
        root.wait_until("curl --silent --fail http://127.0.0.1:3070/-/readyz")
        root.run(_as_seed("status"), prints=f"online.*{TEAMMATE}")
        module = office.upstream.new_module()
        office.teammate.run_go("mod", "download", str(module))
        url = f"http://127.0.0.1:3070/cached-only/{module.path}/@v/{module.version}.zip"
        root.wait_until(f"curl --silent --fail --output /dev/null {url}")
    with check("`config set` as the seed's user keeps the setting, and prints the command that applies it"):
        output = root.run(_as_seed("config set upload_limit 20Mbit"), prints=f"sudo systemctl restart {_UNIT}")
        expect("uninstall" not in output, output)
        root.run(f"cat {_CONFIG}", prints='upload_limit = "20Mbit"')
    with check("`config set` as root restarts the seed, and keeps the file's owner, mode and comments"):
        old_pid = root.run(main_pid)
        root.run(f"p2pmods config set cooldown 7d --data {_DATA}")
        expect(root.run(main_pid) != old_pid, "the seed was not restarted")
        root.run(f"stat --format '%U %a' {_CONFIG}", prints="p2pmods 600")
        root.run(f"cat {_CONFIG}", prints=f'(?s)cooldown = "7d".*{re.escape(_RULES)}')
        foreign_files = root.run(f"find {_DATA} -not -user p2pmods")
        expect(not foreign_files, f"{foreign_files}these files belong to another user")
    with check("`logs` as the seed's user prints a command that shows the log"):
        output = root.run_failing(_as_seed("logs"), prints="`sudo journalctl")
        root.run(re.findall(r"`(sudo journalctl[^`]+)`", output)[0], prints="ready http")
    with check("`logs` as root shows the log, even while the seed is stopped"):
        root.run(f"systemctl disable --now {_UNIT}")
        root.run(f"p2pmods logs --data {_DATA}", prints="ready http")
    with check("`start` names the unit instead of starting a second node"):
        root.run_failing(_as_seed("start"), prints=f"sudo systemctl start {_UNIT}")


def _as_seed(arguments: str) -> str:
    return f"sudo -u p2pmods p2pmods {arguments} --data {_DATA}"


def _install_seed(office: Office) -> None:
    root = office.guest.root
    upstream = office.upstream
    settings = (
        f'seed = true\nswarm = "{office.invite}"\nreplicate = "team"\n'
        f'upstream = "{upstream.url}"\nsumdb = "{upstream.gosumdb}"\n'
    )
    unit = root.run(rf"sed --quiet '/\[Unit\]/,/WantedBy/p' {_CHECKOUT}/docs/server.md", prints="ExecStart")
    root.run(f"useradd --system --create-home --home-dir {_DATA} p2pmods")
    root.write(_CONFIG, settings + _RULES)
    root.run(f"chown p2pmods: {_CONFIG} && chmod 600 {_CONFIG}")
    root.write(f"/etc/systemd/system/{_UNIT}", textwrap.dedent(unit))
    root.run(f"systemctl enable --now {_UNIT}")


def compose(office: Office) -> None:
    """The Dockerfile and the Compose file run a server with a bucket."""
    check = office.report.check
    root = office.guest.root
    directory = f"{_CHECKOUT}/docs/deploy"
    _prepare_deployment(office, directory)
    in_directory = f"cd {directory} &&"

    with check("the Dockerfile builds"):
        root.run(f"{in_directory} docker compose build")
    with check("both containers become healthy"):
        root.run(f"{in_directory} docker compose up --detach --wait --wait-timeout 600")
    module = office.upstream.new_module()
    with check("`go` downloads over HTTPS with a token, and not without one"):
        output = root.run(f"{in_directory} docker compose exec p2pmods p2pmods token create ci", prints="p2pmods_")
        token = re.findall(r"p2pmods_\w+", output)[0]
        settings = f"SSL_CERT_FILE=/root/authority.pem GOSUMDB={office.upstream.gosumdb}"
        root.wait_until(f"{settings} GOPROXY=https://ci:{token}@{_SERVER_NAME}:3443 download {module}")
        root.run_failing(f"{settings} GOPROXY=https://{_SERVER_NAME}:3443 download {module}", prints="401")
    with check("the server uploads the module to its bucket"):
        metrics = f"curl --silent --cacert /root/authority.pem https://{_SERVER_NAME}:3443/-/metrics"
        root.wait_until(f"{metrics} | grep '^p2pmods_bucket_uploaded_files_total [1-9]'")
    root.run(f"{in_directory} docker compose logs --tail 20 && docker compose kill")


def _prepare_deployment(office: Office, directory: str) -> None:
    """Follow the manual's first step, and replace the base images and the upstream, which need the internet."""
    root = office.guest.root
    upstream = office.upstream
    for name in ("golang", "python"):
        office.import_image(name)
    for image in root.run(rf"grep --only-matching --perl-regexp '^FROM \K\S+' {directory}/Dockerfile").split():
        root.run(f"docker tag {image.partition(':')[0]} {image}")

    authority = trustme.CA()
    certificate = authority.issue_cert(_SERVER_NAME)
    root.write("/root/authority.pem", authority.cert_pem.bytes().decode())
    root.run(f"mkdir {directory}/tls")
    root.write(f"{directory}/tls/tls.crt", certificate.cert_chain_pems[0].bytes().decode())
    root.write(f"{directory}/tls/tls.key", certificate.private_key_pem.bytes().decode())
    root.run(f"chown --recursive 10001 {directory}/tls")
    root.write(f"{directory}/.env", f"S3_SECRET=not-a-secret\nGOPRIVATE={PRIVATE_HOST}\n")

    overrides = f"""\
        services:
          p2pmods:
            environment:
              P2PMODS_UPSTREAM: {upstream.url}
              P2PMODS_SUMDB: {upstream.gosumdb}
          s3:
            image: python
            volumes: [/srv/weed:/usr/bin/weed:ro]
        """
    root.write(f"{directory}/compose.override.yaml", textwrap.dedent(overrides))
