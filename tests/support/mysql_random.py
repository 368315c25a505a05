"""Random MySQL expressions over the table `t` of `mysql_cases`."""

from __future__ import annotations

import random
import re

_LEAVES = {
    "I": "id;k;b;0;1;-2;3;7",
    "N": "id;i;k;b;n;x;0;2;-3;0.5;1.25;2e0;NULL",
    "S": "s;s;'a';'';'A b';',';k;n;d;ts;NULL",
    "D": "d;ts;tz;DATE '2020-02-29';TIMESTAMP '2021-01-03 00:00:01'",
    "B": "b;k;n;TRUE;NULL",
}
_FORMS = {
    "I": "($I + $I);($I % $I);($I DIV $I);LENGTH($S);INSTR($S, $S);WEEK($D, 5);DAYOFWEEK($D);"
    "SIGN($N);TIMESTAMPDIFF(MONTH, $D, $D);($N < $N);IFNULL($I, $I);HOUR($D)",
    "N": "$I;($N + $N);($N - $N * $N);($N * $N);($N / $N);($N % $N);(- $N);ABS($N);ROUND($N, 1);"
    "ROUND($N);TRUNCATE($N, 1);FLOOR($N);CEIL($N);IF($B, $N, $N);COALESCE($N, $N);NULLIF($N, $N);"
    "GREATEST($N, $N);CAST($N AS SIGNED);CAST($N AS DECIMAL(30, 3));DATEDIFF($D, $D);($N DIV $N)",
    "S": "CONCAT($S, $S);CONCAT($I, $D);CONCAT_WS($S, $S, $S);LEFT($S, $I);RIGHT($S, $I);TRIM($S);"
    "SUBSTRING($S, $I, $I);UPPER($S);REPLACE($S, $S, $S);IF($B, s, $S);LPAD($S, 5, 'ab');"
    "SUBSTRING_INDEX($S, '-', -1);DATE_FORMAT($D, '%x%v %T')",
    "D": "($D + INTERVAL $I MONTH);($D - INTERVAL $I DAY);DATE_ADD($D, INTERVAL $I MINUTE);"
    "DATE($D);LAST_DAY($D);COALESCE($D, $D);LEAST($D, $D);CAST($D AS DATETIME);"
    "FROM_UNIXTIME(UNIX_TIMESTAMP($D))",
    "B": "$N = $N;$N >= $N;$N <=> $N;s < CONCAT($S);$D <= $D;$B AND $B;$B OR $B;$B XOR $B;NOT $B;"
    "$N IN ($N, $N);$N NOT BETWEEN $N AND $N;$S LIKE $S;$S IS NULL;($B) IS NOT TRUE",
}


def expression(rng: random.Random, kind: str, depth: int = 3) -> str:
    """Return a random expression of the given kind.

    The kinds are I (small integer), N (number), S (string), D (date) and B (condition).
    """
    forms = _FORMS if depth and rng.random() < 0.4 + depth / 5 else _LEAVES
    form = rng.choice(forms[kind].split(";"))
    return re.sub(r"\$(\w)", lambda hole: expression(rng, hole[1], depth - 1), form)
