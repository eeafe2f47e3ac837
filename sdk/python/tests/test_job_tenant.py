"""A job is followed in the tenant that it was submitted to."""

import pytest

from engineersofai_platform._client import transport
from engineersofai_platform._jobs import program, submitting


@pytest.mark.parametrize(("tenant", "credential"), [("ads", "secret@ads"), ("administered", "secret@nlp")])
def test_job_switches_only_to_a_tenant_of_the_user(monkeypatch, tenant, credential):
    credentials = set()

    def respond(client, method, path, body):
        if path == "/v1/whoami":
            return {"memberships": [{"tenant": "nlp"}, {"tenant": "ads"}]}
        credentials.add(client._token)
        return {"id": "run-1", "name": "train", "state": "succeeded", "status": "finished", "ended_us": 1, "tags": {}}

    monkeypatch.setenv("PLATFORM_URL", "http://127.0.0.1:1")
    monkeypatch.setenv("PLATFORM_TOKEN", "secret@nlp")
    monkeypatch.setattr(transport.Client, "expect", respond)
    monkeypatch.setattr(program, "submit", lambda *_: {"run": {"id": "run-1"}})
    monkeypatch.setattr(program, "output", lambda command, _: " ".join(command))

    job = submitting.submit(["true"], tenant=tenant).wait(progress=False)
    job.run.rename("best")
    job.cancel()

    assert credentials == {credential}
    assert ("--tenant=" in job.logs()) == (tenant == "ads")
