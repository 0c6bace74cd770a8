package api

import (
	"context"
	"time"

	"sauh.dev/sauh/internal/core/netconf"
)

// NetworkStatus reports whether a node's network can be changed, and which changes are staged.
type NetworkStatus struct {
	// Manager is the program that owns the interfaces, such as "ifupdown2" or "NetworkManager".
	Manager string `json:"manager"`
	// ReadOnly explains why the interfaces cannot be changed, with a remedy.
	ReadOnly string `json:"read_only,omitempty"`
	// Changes is a unified diff from /etc/network/interfaces to the staged file.
	Changes string `json:"changes,omitempty"`
	// Conflict explains why the staged changes can only be reverted.
	Conflict string `json:"conflict,omitempty"`
}

// NetworkConfig is a node's /etc/network/interfaces. Both lists are empty if another manager owns the interfaces.
type NetworkConfig struct {
	NetworkStatus
	// Staged equals Current if no changes are staged.
	Current, Staged []netconf.Interface
}

// NodeNetwork edits this node's network configuration. Edits are staged until ApplyNetwork.
type NodeNetwork interface {
	NetworkConfig() (NetworkConfig, error)
	// EditNetwork applies edit to the staged configuration and stages the result. It changes nothing if edit fails.
	EditNetwork(ctx context.Context, edit func(*netconf.Config, netconf.Host) (*netconf.Config, error)) error
	// ApplyNetwork starts a task that activates the staged changes, and rolls them back if they disconnect the node.
	// wait is how long the network may take to work again; 0 is the default.
	ApplyNetwork(ctx context.Context, wait time.Duration) (upid string, err error)
	// RevertNetwork discards the staged changes.
	RevertNetwork() error
}
