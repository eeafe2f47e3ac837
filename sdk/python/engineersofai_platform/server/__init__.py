"""`platform-server`: serves predictions from one saved model over HTTP.

It uses only Starlette and uvicorn, because it runs in the model's training environment. Larger servers such as
MLServer, LitServe and KServe have dependencies that could conflict with the model's.

Version routing, authentication and TLS are left to the gateway, which is the only client that can reach a replica.
"""

import sys

from . import moved

sys.meta_path.append(moved.Finder())
