# Informal wording and the standard term that replaces it. Each pattern should be narrow enough that
# it almost never matches a correct sentence.
extends: substitution
message: "Write '%s' instead of '%s'."
level: error
ignorecase: true
swap:
  who(?:m)?ever: the caller, a client, any user who
  somebody(?:'s)?: a user, a client, another process
  (?:any|every|no)body(?:'s)?: a specific noun
  who (?:only )?asks?: the client, the caller
  (?:known?|knows) by heart: cache
  anew: again
  for good: permanently
  of late: recently
  mend(?:s|ed|ing)?: fix
  (?:gives?|gave|giving|given) way: yield, run at lower priority
  steps? back(?! to): run at lower priority
  time to come back: retry delay
  (?:the|a) way out: the remedy
  (?:a|each|every|next|last|one) look(?![- ](?:up|ahead|behind|around)): check, poll
  texts: strings
  figures(?! out): statistics, metrics, measurements
  never[- ]wrong: a specific guarantee
  (?:a|an|the|its|their|each|every|wrong|right) answers?: result, response
  (?:SQL|statements?|functions?|syntax|types?|methods?) (?:is|are) not served: not supported
  Doorkeeper: ConnectionLimiter
