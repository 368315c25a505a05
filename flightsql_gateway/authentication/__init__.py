"""Authentication for all protocols. Start reading at `authenticator`.

`credentials` defines and verifies each kind of credential. `session_tokens` signs the bearer tokens
of sessions. `login_limits` limits the rate of logins. `web_tokens` verifies tokens from identity
providers, and `issuer_keys` fetches the providers' keys.
"""
