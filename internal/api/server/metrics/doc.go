// Package metrics serves the Prometheus endpoint and the recorded history of nodes, guests and storages.
package metrics
