"""Lets a real Prometheus scrape three real nodes, and checks the alert rules and the dashboard against what it stored.

monitoring.py PROMETHEUS SECRETS ADDRESS ADDRESS ADDRESS
"""

import itertools
import json
import re
import shutil
import subprocess
import sys
import tempfile
import urllib.error
import urllib.parse
import urllib.request
from pathlib import Path

import yaml
from nodes import ROOT, Client, until

MONITORING = ROOT / "config/monitoring"
RULES = [rule for group in yaml.safe_load((MONITORING / "alerts.yml").read_text())["groups"] for rule in group["rules"]]
METRICS_PAGE = (ROOT / "docs/reference/metrics.md").read_text()
DASHBOARD = json.loads((MONITORING / "dashboard.json").read_text())
TARGETS = [target for panel in DASHBOARD["panels"] for target in panel.get("targets", [])]
# Only the series of a named store have the label `store`.
MODULE = """export default {api: 3, views: {opened: {
  store: "reports", keepsErased: true, key: "id", columns: {id: "text"}, on: {account: {AccountOpened: (_, {id}, rows) => rows.put({id})}},
}}, imports: [{module: "rust", kind: "event", subject: "account", member: "AccountOpened", forms: [{version: 1, schema: {}}]}]};"""
SELECTOR = r'(?<![\w"])(?:phalanx_\w+|process_\w+|up\b)(?:\{(?:"[^"]*"|[^"}])*\})?'


class Prometheus:
    """Runs Prometheus with the shipped configuration, but test addresses and shorter intervals."""

    def __init__(self, program: str, home: Path, secrets: Path, addresses: list[str]) -> None:
        config = yaml.safe_load((MONITORING / "prometheus.yml").read_text().replace("../docker/secrets", str(secrets)))
        config["global"] = {"scrape_interval": "2s", "evaluation_interval": "2s"}
        config["scrape_configs"][0]["static_configs"][0]["targets"] = addresses
        (home / "prometheus.yml").write_text(yaml.safe_dump(config))
        shutil.copy(MONITORING / "alerts.yml", home)
        self.log = home / "log"
        flags = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", "--web.listen-address=127.0.0.1:0"]
        with self.log.open("w") as log:
            self.process = subprocess.Popen([program, *flags], cwd=home, stderr=log)

    def wait_ready(self) -> None:
        until("Prometheus starts", lambda: "ready to receive" in self.log.read_text())

    def query(self, expression: str) -> list[dict]:
        for variable, value in {"$job": "phalanx", "$instance": ".*", "$__rate_interval": "1m"}.items():
            expression = expression.replace(variable, value)
        address = re.findall(r"127\.0\.0\.1:[1-9]\d*", self.log.read_text())[0]
        url = f"http://{address}/api/v1/query?{urllib.parse.urlencode({'query': expression})}"
        try:
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=30) as answer:
                return json.load(answer)["data"]["result"]
        except urllib.error.HTTPError as error:
            raise AssertionError(f"{expression}: {error.read().decode()}") from None


def check_runbook_and_unit_tests() -> None:
    unit_tests = (ROOT / "tests/deploy/alerts.yml").read_text()
    for rule in RULES:
        page, _, anchor = rule["annotations"]["runbook"].partition("#")
        headings = re.findall(r"^#+ (.*)$", (ROOT / page).read_text(), re.MULTILINE)
        assert not anchor or anchor in [heading.lower().replace(" ", "-") for heading in headings], rule
        assert f'alertname="{rule["alert"]}"' in unit_tests, f"{rule['alert']} has no unit test"


def is_standby_gauge(selector: str) -> bool:
    """A cluster without a standby need not have these series, so their names are checked against the manual."""
    return bool(re.search("standby|sealed", selector) and re.search(rf"`{selector}\b", METRICS_PAGE))


def find_series(prometheus: Prometheus, selector: str) -> list[dict]:
    """This cluster has no broker, so the names and labels of the sources' metrics come from the manual."""
    if not selector.startswith("phalanx_source_"):
        return prometheus.query(selector)
    name = selector.partition("{")[0]
    rows = re.findall(rf"\| `{name}` \| \w+ \|(.*?)\|", METRICS_PAGE)
    return [{"metric": re.findall(r"\w+", labels)} for labels in rows]


def unknown_names(prometheus: Prometheus, expression: str, template: str) -> list[str]:
    """Returns selectors that match no series, and grouping or template labels that no series has."""
    prometheus.query(expression)
    selectors = re.findall(SELECTOR, expression)
    assert selectors, expression
    found = {selector: find_series(prometheus, selector) for selector in selectors}
    labels = {"job"} | {label for series in found.values() for each in series for label in each["metric"]}
    groupings = [re.findall(r"\w+", group) for group in re.findall(r" by \((.*?)\)", expression)]
    shown = re.findall(r"\{\{(?: \$labels\.)?(\w+)", template)
    unknown = [selector for selector, series in found.items() if not series and not is_standby_gauge(selector)]
    unknown += [label for label in itertools.chain(shown, *groupings) if label not in labels]
    return unknown + [label for label in shown if any(label not in group for group in groupings)]


def problems(prometheus: Prometheus) -> list[tuple[str, list[str]]]:
    # The samples make no calls, so tests/library/effects/calls.rs checks this alert's metric instead.
    rules = [rule for rule in RULES if rule["alert"] != "PhalanxCallFailing"]
    queries = [(rule["expr"], rule["annotations"]["summary"]) for rule in rules]
    queries += [(target["expr"], target.get("legendFormat", "")) for target in TARGETS]
    for variable in DASHBOARD["templating"]["list"]:
        queries += [
            (query, "{{" + label) for query, label in re.findall(r"label_values\((.*), (\w+)\)", variable["query"])
        ]
    found = [(expression, unknown_names(prometheus, expression, template)) for expression, template in queries]
    for target in TARGETS:
        if "phalanx_source_" in target["expr"]:
            continue
        if all(each["value"][1] == "NaN" for each in prometheus.query(target["expr"])):
            found.append((target["expr"], ["no data"]))
    return [problem for problem in found if problem[1]]


def main(program: str, secrets: str, *addresses: str) -> None:
    check_runbook_and_unit_tests()
    client, nodes = Client(Path(secrets)), [f"https://{address}" for address in addresses]
    until("all are ready", lambda: all(client.send(f"{node}/readyz")[0] == 200 for node in nodes))
    subscription = f"{nodes[0]}/v1/subscriptions/worker"
    until(
        "a subscription", lambda: client.send(subscription, {"publication": "payments"}, method="PUT")[0] in (200, 201)
    )
    modules = {"modules": {"reports": MODULE}}
    until("a named store", lambda: client.send(f"{nodes[0]}/v1/modules", modules)[0] in (200, 201))
    names = (f"a-{number}" for number in itertools.count())
    last: list[tuple[str, list[str]]] = []

    def all_have_data() -> bool:
        for node in nodes:
            client.open_account(node, next(names))
        last[:] = problems(prometheus)
        return not last

    with tempfile.TemporaryDirectory() as home:
        prometheus = Prometheus(program, Path(home), Path(secrets), list(addresses))
        try:
            prometheus.wait_ready()
            until("every query has data", all_have_data)
            assert not prometheus.query('ALERTS{alertstate="firing"}'), "an alert fires for a healthy cluster"
        finally:
            print(*last, sep="\n")
            prometheus.process.kill()
            prometheus.process.wait()


if __name__ == "__main__":
    main(*sys.argv[1:])
