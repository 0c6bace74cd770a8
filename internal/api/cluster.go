package api

import (
	"context"
	"net/http"
	"time"

	"sauh.dev/sauh/internal/core/model"
)

// ClusterStatus is what `cluster status` prints.
type ClusterStatus struct {
	Name          string       `json:"name"`
	UUID          string       `json:"uuid"`
	Local         string       `json:"local"` // the node that answers
	Quorate       bool         `json:"quorate"`
	ExpectedVotes int          `json:"expected_votes"`
	TotalVotes    int          `json:"total_votes"` // votes of the nodes that are online
	Quorum        int          `json:"quorum"`
	Leader        string       `json:"leader"`  // node of the store's leader, "" without one
	Manager       string       `json:"manager"` // node that decides about HA
	ConfigVersion int64        `json:"config_version"`
	Nodes         []NodeStatus `json:"nodes"`
	// Departing are the nodes that are no longer in Nodes but still have a vote, which ExpectedVotes includes.
	Departing []string `json:"departing,omitempty"`
}

// NodeStatus is one row of it.
type NodeStatus struct {
	model.Node
	Online      bool   `json:"online"`
	OnlineSince int64  `json:"online_since,omitempty"` // Unix seconds
	Epoch       uint64 `json:"epoch"`
	Fenced      bool   `json:"fenced,omitempty"`
}

// CreateClusterRequest makes a cluster of this one node.
type CreateClusterRequest struct {
	Name     string `json:"clustername"`
	NodeName string `json:"nodename"` // "" takes the host's name
	Mgmt     string `json:"mgmt"`     // addresses; "" takes those of agent.json
	Cluster  string `json:"cluster"`
	// HAProfile names the times of the lease, for good: "default" (or ""), "fast" or "slow".
	HAProfile string `json:"ha_profile"`
}

// JoinKey is what `cluster key` prints, readable and encoded.
type JoinKey struct {
	Key         string   `json:"key"`
	Fingerprint string   `json:"fingerprint"` // SHA-256 of the cluster CA
	Addresses   []string `json:"addresses"`
	Expires     int64    `json:"expires"` // Unix seconds
}

// PasswordJoin is a request to join a cluster with the root password of a member, as in Proxmox VE.
type PasswordJoin struct {
	Host        string // name or IP address of the member
	Password    string
	Fingerprint string // SHA-256 of the certificate that the cluster issued to the member, "AB:CD:…" in either case
	// Mgmt and Cluster are this node's addresses; "" takes those of agent.json.
	Mgmt, Cluster string
}

// Cluster makes, shows and changes the membership.
type Cluster interface {
	Version() model.Version
	Status(ctx context.Context) (ClusterStatus, error)
	Create(ctx context.Context, r CreateClusterRequest) error
	// Key makes a one-time join secret.
	Key(ctx context.Context, valid time.Duration) (JoinKey, error)
	// Join makes this node a member of the cluster that made key.
	Join(ctx context.Context, key, nodeName string) error
	// JoinAsWitness is Join for a node that only votes.
	JoinAsWitness(ctx context.Context, key, nodeName string) error
	// JoinWithPassword starts a task that gets a key from a member and joins with it. The password is sent only after
	// the member's certificate has matched the fingerprint.
	JoinWithPassword(ctx context.Context, r PasswordJoin) (upid string, err error)
	// Leave takes this node out; once it has begun it goes on when ctx ends. The last node leaves only if destroy is the
	// cluster's name, which ends the cluster; for other nodes it is "". Remove takes another node out, which must be off.
	Leave(ctx context.Context, destroy string) error
	Remove(ctx context.Context, node string) error
	// Nodes lists the members from this node's copy of the store.
	Nodes(ctx context.Context) ([]model.Node, error)
	Info(ctx context.Context) (NodeInfo, error)
}

// Peers reaches the other nodes of the cluster.
type Peers interface {
	// LocalNode is this node's name, "" before it is a member.
	LocalNode() string
	// RoundTripper returns a transport to the API of another member that tries both
	// of its addresses, with mutual TLS. model.ErrNotFound for a node that is no member.
	RoundTripper(node string) (http.RoundTripper, error)
	// Handler serves what only members and joining nodes may call, under /api2/json/sauh/peer/ and /api2/json/sauh/join.
	Handler() http.Handler
}
