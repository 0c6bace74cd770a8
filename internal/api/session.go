package api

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
