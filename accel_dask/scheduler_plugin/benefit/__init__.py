"""Memory for the shards that earn it: heat, benefit, the policy, its moves. Entry: `balancer`."""
