package model

// revokedKey is a PublicKey that no certificate has. An empty one would mean that none is recorded yet.
const revokedKey = "revoked"

// AsLost returns the record that a node keeps when the cluster is recovered without it.
func (n Node) AsLost() Node {
	n.Lost, n.Votes, n.MemberID, n.Leaving, n.Joining = true, 0, "", false, false
	n.PublicKey, n.Certificate = revokedKey, ""
	return n
}
