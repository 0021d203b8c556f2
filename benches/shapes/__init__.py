"""Measures how the cost of each feature grows with its size, on Linux: see benches/README.md."""
