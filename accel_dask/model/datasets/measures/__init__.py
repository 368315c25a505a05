"""The aggregates that a rollup can store, and the row expressions that they aggregate.

`syntax` parses an aggregate call, `expressions` derives the type and identity of its argument, and
`measure` determines what a rollup must store for it. Start reading at `measure`.
"""
