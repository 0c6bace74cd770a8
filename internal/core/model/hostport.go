package model

import "strings"

// HostPort is net.JoinHostPort for the core, which does not import net.
func HostPort(host, port string) string {
	if strings.Contains(host, ":") {
		return "[" + host + "]:" + port
	}
	return host + ":" + port
}
