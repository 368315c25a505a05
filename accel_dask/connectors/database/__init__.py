"""Tables and queries of databases and OLAP engines as sources. Entry: `source`."""
