"""Links between real nodes; ``.ci/run links`` runs them."""
