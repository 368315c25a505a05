"""The SQL compiler's front half: lexer, front ends, binder, rewrites and printers."""
