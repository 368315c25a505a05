"""The admission stage: decides which queries run and which wait. Start reading at `slots`."""
