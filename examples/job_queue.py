"""A job queue in an atomic table (see docs/data.md).

kvorum up
python examples/job_queue.py

A single worker always gets the oldest free job, also after a job has failed. While a job is hidden
whose worker had lost a race, each worker chooses among the 16 oldest jobs, or among more if those
are taken.
"""

import random
import time
import uuid

import kvorum


def submit(jobs: kvorum.Table, task: str) -> None:
    sort_key = f"{time.time_ns():020}/{uuid.uuid4()}"
    jobs.set("mail", {"task": task, "hidden_until": 0}, sort_key=sort_key)


def claim(jobs: kvorum.Table, window: int = 16) -> kvorum.Record | None:
    raced = False
    while True:
        oldest, now = list(jobs.range("mail", limit=window)), time.time()
        free = [job for job in oldest if job.value["hidden_until"] < now]
        taken = [job for job in oldest if job.value["hidden_until"] >= now]
        if free:
            # While workers race each other, choose at random, or all would want the same job.
            is_crowded = any(raced or job.value.get("raced") for job in taken)
            job = random.choice(free) if is_crowded else free[0]
            claimed = job.value | {"hidden_until": now + 60, "raced": raced}
            try:
                jobs.put("mail", claimed, context=job.found.context, sort_key=job.sort_key)
                return job
            except kvorum.Conflict:
                raced = True  # Another worker was faster. The next claim tells the others.
        elif len(oldest) < window:
            return None
        window = max(window, 4 * len(oldest))


if __name__ == "__main__":
    with kvorum.connect() as client:
        client.create_table("jobs", resolution="atomic")
        jobs = client.table("jobs", values=kvorum.JSON)
        submit(jobs, "welcome ann")
        submit(jobs, "welcome ben")
        while job := claim(jobs):  # Any number of workers can run this loop.
            print(job.value["task"])  # Do the work.
            jobs.delete("mail", sort_key=job.sort_key)
