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
	Local         string       `json:"local"` // the responding node
	Quorate       bool         `json:"quorate"`
	ExpectedVotes int          `json:"expected_votes"`
	TotalVotes    int          `json:"total_votes"` // votes of the nodes that are online
	Quorum        int          `json:"quorum"`
	Leader        string       `json:"leader"`  // node of the etcd leader, "" without one
	Manager       string       `json:"manager"` // node that runs the HA manager
	ConfigVersion int64        `json:"config_version"`
	Nodes         []NodeStatus `json:"nodes"`
	// Departing are the nodes that are no longer in Nodes but still have a vote, which ExpectedVotes includes.
	Departing []string `json:"departing,omitempty"`
}

// NodeStatus is a node's row in [ClusterStatus]. Its Epoch is a counter that rises each time the node is fenced.
type NodeStatus struct {
	model.Node
	Online      bool   `json:"online"`
	OnlineSince int64  `json:"online_since,omitempty"` // Unix seconds
	Epoch       uint64 `json:"epoch"`
	Fenced      bool   `json:"fenced,omitempty"`
}

// CreateClusterRequest describes a new cluster with this node as its only member.
type CreateClusterRequest struct {
	Name     string `json:"clustername"`
	NodeName string `json:"nodename"` // "" is the host name
	Mgmt     string `json:"mgmt"`     // addresses; "" uses those of agent.json
	Cluster  string `json:"cluster"`
	// HAProfile selects the lease timings, which cannot be changed later: "default" (or ""), "fast" or "slow".
	HAProfile string `json:"ha_profile"`
}

// JoinKey is what `cluster key` prints: the encoded key and its readable parts.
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

// Cluster creates a cluster and manages its membership.
type Cluster interface {
	Version() model.Version
	Status(ctx context.Context) (ClusterStatus, error)
	Create(ctx context.Context, r CreateClusterRequest) error
	// Key creates a one-time join key.
	Key(ctx context.Context, valid time.Duration) (JoinKey, error)
	// Join adds this node to the cluster that issued key.
	Join(ctx context.Context, key, nodeName string) error
	// JoinAsWitness is Join for a node that only votes.
	JoinAsWitness(ctx context.Context, key, nodeName string) error
	// JoinWithPassword starts a task that gets a key from a member and joins with it. The password is sent only after
	// the member's certificate has matched the fingerprint.
	JoinWithPassword(ctx context.Context, r PasswordJoin) (upid string, err error)
	// Leave removes this node from the cluster. Once started, it continues even if ctx is cancelled. For the last node,
	// destroy must be the cluster's name, and the cluster is destroyed; for other nodes it is "". Remove removes
	// another node, which must be powered off.
	Leave(ctx context.Context, destroy string) error
	Remove(ctx context.Context, node string) error
	// Nodes lists the members from this node's copy of the store (the cluster's etcd).
	Nodes(ctx context.Context) ([]model.Node, error)
	Info(ctx context.Context) (NodeInfo, error)
}

// Peers reaches the other nodes of the cluster.
type Peers interface {
	// LocalNode returns this node's name, or "" before it has joined a cluster.
	LocalNode() string
	// RoundTripper returns a mutual TLS transport to another member's API that tries both of its addresses. It returns
	// model.ErrNotFound for a node that is not a member.
	RoundTripper(node string) (http.RoundTripper, error)
	// Handler serves the routes reserved for members and joining nodes: /api2/json/sauh/peer/ and /api2/json/sauh/join.
	Handler() http.Handler
}
