// Package metrics samples the node, its guests and its storages, stores the samples in their histories, and exports the
// latest ones to Prometheus.
package metrics
