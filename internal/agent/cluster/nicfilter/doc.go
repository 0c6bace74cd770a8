// Package nicfilter keeps this node's nftables rules equal to the firewall configuration, and collects the packets that
// they log. [Filter] covers guest NICs, whose rules are installed before their tap devices are created. [NodeFilter]
// covers the node's own traffic.
package nicfilter
