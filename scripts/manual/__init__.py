"""The parts of scripts/check-docs."""
