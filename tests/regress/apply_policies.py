"""Applies the policy files of a directory under their relative paths.

`writ policy apply` keeps only the base name of a file, so it cannot replace `pack/guardrails.cedar` of the default pack.
Usage: apply_policies.py PROTO-DIRECTORY POLICY-DIRECTORY, with the same environment as `writ`.
"""

import os
import sys
import tempfile
from urllib.parse import urlsplit

import grpc
from grpc_tools import protoc

PROTO, FILES = sys.argv[1:3]

with tempfile.TemporaryDirectory() as made:
    protoc.main(["", f"-I{PROTO}", f"--python_out={made}", f"--grpc_python_out={made}",
                 *(os.path.join(PROTO, "writ/v1", name) for name in os.listdir(os.path.join(PROTO, "writ/v1")))])
    sys.path.insert(0, made)
    from writ.v1 import admin_pb2, admin_pb2_grpc, config_pb2

files = []
for directory, _, names in os.walk(FILES):
    for name in sorted(n for n in names if n.endswith(".cedar")):
        path = os.path.join(directory, name)
        with open(path, encoding="utf-8") as file:
            files.append(config_pb2.PolicyFile(name=os.path.relpath(path, FILES), text=file.read()))
with open(os.environ["WRIT_CA"], "rb") as file:
    channel = grpc.secure_channel(urlsplit(os.environ["WRIT_CONTROL_PLANE"]).netloc, grpc.ssl_channel_credentials(file.read()))
policies = config_pb2.PolicySet(files=files)
command = admin_pb2.Command(apply_policies=admin_pb2.ApplyPolicies(policies=policies))
print(admin_pb2_grpc.AdminServiceStub(channel).Submit(command, metadata=[("authorization", f"Bearer {os.environ['WRIT_TOKEN']}")]))
