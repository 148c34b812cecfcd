"""The page: chat and the living cluster, in a browser on the node's own machine."""
