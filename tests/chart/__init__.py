"""Tests of the Helm chart that need Helm, but no cluster."""
