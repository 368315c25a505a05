"""Operations on SQL text that work without a parser."""
