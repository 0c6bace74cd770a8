// Package inventory serves the cluster-wide lists of guests, nodes, storages and pools. Monitoring tools poll
// /cluster/resources every second, so that response is cached for each user.
package inventory
