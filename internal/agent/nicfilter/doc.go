// Package nicfilter keeps this node's nftables rules for guest NICs equal to the firewall configuration. A guest's
// rules are installed before its tap device is created.
package nicfilter
