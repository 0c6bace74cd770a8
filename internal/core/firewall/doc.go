// Package firewall parses the firewall files of the cluster, its nodes and its guests, in Proxmox VE's format, and
// compiles them to nftables rulesets. It reads no files and runs no programs.
//
// A file that passes [Parse] and [Check] always compiles. A line that is invalid or unsupported is an error and is
// never skipped, because it could be the rule that blocks something.
//
// Start reading with [File], then [Ruleset] and [NodeRuleset].
package firewall

import "sauh.dev/sauh/internal/core/model"

// File is the content of cluster.fw, a node's host.fw or a guest's file.
type File struct {
	Options map[string]string
	Aliases []Alias
	Sets    []Set
	Rules   []Rule  // in cluster.fw, they apply to all nodes
	Groups  []Group // only in cluster.fw
}

// Alias is a name for an address or a network.
type Alias struct{ Name, CIDR, Comment string }

// Set is a named list of addresses, networks and aliases.
type Set struct {
	Name, Comment string
	Entries       []Entry
}

// Entry is one line of a Set. Not excludes it from a wider entry.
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

// Rule is a line of [RULES] or of a group, with its fields as written in the file.
type Rule struct {
	Disabled bool
	// Type is in, out or group. For a group, Action is the group's name.
	Type, Action, Macro string
	Iface               string
	Source, Dest        string
	Proto, DPort, SPort string
	ICMPType            string
	Log                 string
	Comment             string
}

// Kind is the kind of a firewall file's owner.
type Kind int

// The kinds of files.
const (
	OfCluster Kind = iota
	OfGuest
	OfNode
)

// String is for error messages.
func (k Kind) String() string {
	return [...]string{OfCluster: "the cluster", OfGuest: "a guest", OfNode: "a node"}[k]
}

// Owner identifies a firewall file. The zero value is the cluster; otherwise exactly one field is set.
type Owner struct {
	Node string
	VMID model.VMID
}

// Kind returns the kind of the owner's file.
func (o Owner) Kind() Kind {
	switch {
	case o.VMID != 0:
		return OfGuest
	case o.Node != "":
		return OfNode
	}
	return OfCluster
}

// The verdicts of rules and policies.
const (
	Accept = "ACCEPT"
	Drop   = "DROP"
	Reject = "REJECT"
)
