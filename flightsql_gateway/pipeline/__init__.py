"""The stages that process every statement, regardless of the client's protocol.

`pipeline.Pipeline.run` lists the stages in order. Start reading there.
"""
