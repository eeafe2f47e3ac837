"""`platform.deploy`: its request, waiting, and error messages."""

import pytest
from fake_store import TOKEN


def release(state, settled=False, **more):
    return {"version": 3, "state": state, "settled": settled, "goal": "production", "paused": False, **more}


def deploy(script, store, call, **variables):
    return script(call, PLATFORM_URL=store.url, PLATFORM_TOKEN=TOKEN, **variables)


def test_waiting_for_a_deployment_continues_after_a_coordinator_restart(script, store):
    store.releases = [
        release("validating"),
        release("starting", detail="1 of 2 replicas"),
        None,
        release("serving", settled=True, url="http://here/churn"),
    ]
    code = """
        deployment = platform.deploy(
            "churn", version=3, production=True, tags={"team": "nlp"}, overrides={"replicas": 2}, reason="a fair"
        )
        print(deployment, deployment.state, deployment.url)
        print(deployment.wait().url)
    """
    out, _ = deploy(script, store, code)
    assert out.splitlines() == ["churn/v3 validating None", "http://here/churn"]
    assert store.deployed == [
        {
            "model": "churn",
            "version": 3,
            "production": True,
            "stateful": False,
            "bypass_pipeline": False,
            "tags": {"team": "nlp"},
            "overrides": {"replicas": 2},
            "reason": "a fair",
        }
    ]


def test_newly_registered_model_is_deployed_with_its_assigned_version(script, store):
    store.releases = [{**release("staged", settled=True, goal="staging"), "version": 1}]
    code = """
        with platform.training_run() as run:
            model = run.register_model([1.0, 2.0], "churn", framework="pickle")
            print(platform.deploy(model).wait())
    """
    out, _ = deploy(script, store, code)
    assert out.splitlines()[-1] == "churn/v1"
    assert store.deployed[0]["version"] == 1


@pytest.mark.parametrize(
    ("releases", "output"),
    [
        ([release("failed", settled=True, detail="accuracy 0.6 < 0.75")], "churn/v3 failed: accuracy 0.6 < 0.75"),
        ([release("awaiting-approval", settled=True)], "`platform approvals approve churn/v3`"),
        ([release("promoting", settled=True, paused=True)], "churn/v3 is promoting and paused"),
        ([release("starting"), release("retired", settled=True)], "churn/v3 is retired"),
        ([release("starting", detail="no GPU is free")], "churn/v3 is not ready after 0.1 s: no GPU is free"),
        (
            [{"code": "invalid", "message": "4 GPUs a replica are too many", "allowed": "at most 2"}],
            "4 GPUs a replica are too many; allowed: at most 2",
        ),
    ],
)
def test_unsuccessful_deployment_reports_the_reason(script, store, releases, output):
    store.releases = releases
    _, err = deploy(script, store, 'platform.deploy("churn", version=3).wait(seconds=0.1)', fails=True)
    assert output in err.splitlines()[-1]


def test_deploy_without_a_server_suggests_login(script):
    _, err = script('platform.deploy("churn")', fails=True)
    assert "platform login" in err.splitlines()[-1]


@pytest.mark.parametrize(("access", "sent"), [("all", "all"), ([], "tenant"), (["nlp", "ads"], "tenant,nlp,ads")])
def test_access_is_a_keyword_or_a_list_of_tenants(script, store, access, sent):
    store.releases = [release("validating")]
    deploy(script, store, f'platform.deploy("churn", access={access!r})')
    assert store.deployed[0]["access"] == sent
