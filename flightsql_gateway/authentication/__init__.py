"""Authentication for all protocols. Start reading at `authenticator`.

`credentials` defines each kind of credential and how it is verified, `session_tokens` signs the
bearer tokens of sessions, and `login_limits` limits the rate of logins. `web_tokens` verifies the
tokens of identity providers, with the keys that `issuer_keys` fetches.
"""
