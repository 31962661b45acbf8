"""The stages beyond the seven: dense points, the products, the sensitivity and the report."""
