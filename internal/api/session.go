package api

import (
	"context"

	"sauh.dev/sauh/internal/core/access"
)

// Sessions revokes sessions. Without quorum, a change takes effect on this node, and reaches the others when quorum
// returns.
type Sessions interface {
	// Revocations returns the revocations known to this node. The caller must not modify them.
	Revocations() *access.Revocations
	EndSession(ctx context.Context, s access.Session) error
	// SetDirectoryAccounts records the account states that an LDAP directory has reported, by user ID.
	SetDirectoryAccounts(ctx context.Context, accounts map[string]access.DirectoryAccount) error
}

// Session is what a browser needs to know about its login and about the node that it talks to. It is the same for users
// without any privileges, who must also learn that quorum is lost and where the other nodes are.
type Session struct {
	Username string `json:"username"`
	// CSRF is the token that requests other than GET must carry.
	CSRF    string        `json:"CSRFPreventionToken"`
	Cluster string        `json:"cluster"` // "" on a node without a cluster
	Node    string        `json:"node"`    // the node that responds
	Version string        `json:"version"`
	Quorate bool          `json:"quorate"`
	Nodes   []SessionNode `json:"nodes"`
}

// SessionNode is a cluster member with the address of its web UI.
type SessionNode struct {
	Name string `json:"name"`
	URL  string `json:"url"`
}
