"""The step that runs a session of the DynamoDB API beside the other steps and the faults."""

from tests.support.api_model.calls import step
from tests.support.api_model.calls.dynamodb import DYNAMODB
from tests.support.api_model.dynamodb.all_exercises import EXERCISES
from tests.support.api_model.dynamodb.choices import Dealer
from tests.support.api_model.dynamodb.session import Session

EXERCISES_PER_SESSION = 6


@step(DYNAMODB, weight=1.5)
def run_item_session(c):
    exercises = list(EXERCISES.values())
    weights = [one.rounds for one in exercises]
    Session(c, Dealer(c.random)).run(c.random.choices(exercises, weights, k=EXERCISES_PER_SESSION))
