package api

import "context"

// ClusterAddressStatus describes the cluster address: the floating IP address of the web UI and the API, which one node
// holds at a time.
type ClusterAddressStatus struct {
	// Address has a prefix length. It is "" if the cluster has no address.
	Address string `json:"address"`
	Name    string `json:"name,omitempty"`
	URL     string `json:"url,omitempty"`
	// Holder is the node that has the address, or "" while it moves.
	Holder string `json:"holder,omitempty"`
	// Fingerprint is the SHA-256 of the certificate from the cluster's CA.
	Fingerprint string `json:"fingerprint,omitempty"`
	// Problems maps a node to the reason why other nodes are preferred as the holder.
	Problems map[string]string `json:"problems,omitempty"`
}

// ClusterAddress configures the cluster address.
type ClusterAddress interface {
	ClusterAddress() ClusterAddressStatus
	// SetClusterAddress returns when a node has the address. name is its DNS name; nil keeps the present one.
	// Errors: model.ErrInvalid, also for an address that is in use.
	SetClusterAddress(ctx context.Context, address string, name *string) error
	RemoveClusterAddress(ctx context.Context) error
}
