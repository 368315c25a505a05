"""Object stores that sources keep their files in. Entry: `objects.Objects`."""
