// Package api defines the wire types of Sauh's HTTP API and the backend interfaces that the agent (the per-node daemon)
// implements. It has no handlers: package server assembles those, and package client calls them.
//
// Backend methods that read the store (the cluster's etcd) cover the whole cluster. Methods that act do so on this
// node: the server has already forwarded requests that name another node. Their errors are those of core/model, with
// messages for users.
package api
