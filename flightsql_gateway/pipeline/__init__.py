"""The stages that every statement passes, whichever protocol it arrived on.

`pipeline.Pipeline.run` lists the stages in order. Start reading there.
"""
