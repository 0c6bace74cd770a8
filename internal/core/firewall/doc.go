// Package firewall is what a cluster's and a guest's firewall files say, in Proxmox VE's format, and the nftables ruleset that
// a node makes of them. It reads no files and runs no programs: internal/agent gives it both files, internal/host/network hands the
// ruleset to the kernel.
//
// Invariants: what [Parse] has passed and [Check] found complete always compiles; a line that is not understood, or that asks for what
// Sauh does not do, is an error and is never left out, because what is left out could be the rule that closes a guest. Nodes are not
// filtered: rules for them are such lines.
//
// Start reading with [File], then [Ruleset].
package firewall

import "sauh.dev/sauh/internal/core/model"

// File is what cluster.fw or a guest's file says.
type File struct {
	Options map[string]string
	Aliases []Alias
	Sets    []Set
	Rules   []Rule  // in a guest's file alone
	Groups  []Group // in cluster.fw alone
}

// Alias is a name for an address or a network.
type Alias struct{ Name, CIDR, Comment string }

// Set is a named list of addresses, networks and aliases.
type Set struct {
	Name, Comment string
	Entries       []Entry
}

// Entry is one line of a Set. Not takes it out of a wider one.
type Entry struct {
	CIDR    string
	Not     bool
	Comment string
}

// Group is a named list of rules that guests refer to.
type Group struct {
	Name, Comment string
	Rules         []Rule
}

// Rule is a line of [RULES] or of a group, with the words of the file.
type Rule struct {
	Disabled bool
	// Type is in, out or group; of a group Action is the name.
	Type, Action, Macro string
	Iface               string
	Source, Dest        string
	Proto, DPort, SPort string
	ICMPType            string
	Log                 string
	Comment             string
}

// Kind is whose file it is.
type Kind int

// The two kinds of files.
const (
	OfCluster Kind = iota
	OfGuest
)

// String is for error messages.
func (k Kind) String() string {
	if k == OfGuest {
		return "a guest"
	}
	return "the cluster"
}

// The answers to a packet that a rule and a policy can give.
const (
	Accept = "ACCEPT"
	Drop   = "DROP"
	Reject = "REJECT"
)

// NodesUnfiltered is the answer to rules for the nodes themselves.
func NodesUnfiltered() error {
	return model.Invalidf("rules",
		"these rules apply to the nodes, whose traffic Sauh does not filter; remove them and configure nftables "+
			"on the nodes instead; put guest rules in the guest's firewall file, or in a security group to share "+
			"them between guests")
}
