"""The parts of scripts/checks/docs."""
