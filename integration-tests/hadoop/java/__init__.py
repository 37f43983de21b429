"""Java programs on the API of Hadoop, and the Python code that runs them."""
