"""This cluster as one end of a link: answers its calls with reads and writes."""
