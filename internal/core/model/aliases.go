package model

import (
	"slices"
	"strings"
)

// AllAddresses returns the node's addresses and aliases, which are all the source addresses that it may use.
func (n Node) AllAddresses() []string { return append(n.Addresses(), strings.Fields(n.Aliases)...) }

// SetAliases sets the aliases to the given addresses, without the node's own.
func (n *Node) SetAliases(addresses []string) {
	others := slices.DeleteFunc(slices.Clone(addresses), func(a string) bool { return a == n.Mgmt || a == n.Cluster })
	slices.Sort(others)
	n.Aliases = strings.Join(slices.Compact(others), " ")
}
