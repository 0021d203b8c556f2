"""An aggregate's history, over a mock transport."""

import unittest

import httpx

from phalanx_client import NotAppliedError, connect

PAGES = {"2": ([{"id": "2"}], 5), "5": ([], 9), "9": ([{"id": "9"}], None)}


def history(answer, **options):
    transport = httpx.MockTransport(answer)
    with connect("http://127.0.0.1:1", retry_for=0, http_client=lambda: httpx.Client(transport=transport)) as db:
        return list(db.aggregate("account", "a").history(**options))


def problem(status, code):
    return lambda _: httpx.Response(status, json={"code": code, "outcome": "not_applied", "retryable": False})


class History(unittest.TestCase):
    def test_it_follows_its_links_in_the_form_that_was_asked_for_also_past_an_empty_page(self):
        forms = []

        def answer(request):
            forms.append(request.url.params.get("stored"))
            events, following = PAGES[request.url.params["from_sequence"]]
            link = {"Link": f'</events?from_sequence={following}&limit=1000>; rel="next"'} if following else {}
            return httpx.Response(200, json=events, headers=link)

        for stored in (True, False):
            self.assertEqual(history(answer, from_sequence=2, stored=stored), [{"id": "2"}, {"id": "9"}])
        self.assertEqual(forms, ["true"] * 3 + [None] * 3)

    def test_only_a_missing_aggregate_has_an_empty_one(self):
        self.assertEqual(history(problem(404, "aggregate-not-found")), [])
        for answer in (problem(410, "aggregate-erased"), lambda _: httpx.Response(200, json={})):
            with self.assertRaises(NotAppliedError):
                history(answer)
