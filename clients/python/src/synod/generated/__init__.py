"""The messages of synod.proto. `tests/scripts/python.sh generate` writes them."""
