// Package node serves the endpoints for one node's status, description, network, block devices and certificates.
package node
