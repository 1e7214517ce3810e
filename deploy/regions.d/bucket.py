"""The S3 server of `deploy/regions --standby`: moto, which keeps objects in memory. They are saved to a file when it stops.

Usage: bucket.py HOST PORT BUCKET FILE
"""

import logging
import os
import shelve
import signal
import sys

import boto3
from moto.server import ThreadedMotoServer


def main(host, port, bucket, path):
    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    ThreadedMotoServer(host, int(port), verbose=False).start()
    s3 = boto3.resource("s3", endpoint_url=f"http://{host}:{port}").create_bucket(Bucket=bucket)
    with shelve.open(path) as saved:
        # `writ dev` starts only if its lake is the writer, so the promotions are forgotten.
        for name in (it for it in saved if "/writers/" not in it):
            s3.put_object(Key=name, **saved[name])
    print(f"ready: {os.getpid()}", flush=True)
    signal.sigwait([signal.SIGTERM])
    with shelve.open(path, "n") as saved:
        for summary in s3.objects.all():
            reply = summary.get()
            saved[summary.key] = {"Body": reply["Body"].read(), "Metadata": reply["Metadata"]}


if __name__ == "__main__":
    main(*sys.argv[1:])
