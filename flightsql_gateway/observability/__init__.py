"""What a gateway notes of the queries it answered: receipts, history, load. Entry:
`observations`."""
