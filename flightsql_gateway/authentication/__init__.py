"""Authentication of users, and limits on the rate of logins."""
