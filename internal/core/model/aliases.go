package model

import (
	"slices"
	"strings"
)

// AllAddresses returns the node's addresses and its aliases: all from which it may connect to others.
func (n Node) AllAddresses() []string { return append(n.Addresses(), strings.Fields(n.Aliases)...) }

// SetAliases makes those of the addresses that are not the node's own its aliases.
func (n *Node) SetAliases(addresses []string) {
	others := slices.DeleteFunc(slices.Clone(addresses), func(a string) bool { return a == n.Mgmt || a == n.Cluster })
	slices.Sort(others)
	n.Aliases = strings.Join(slices.Compact(others), " ")
}
