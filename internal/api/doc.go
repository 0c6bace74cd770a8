// Package api defines the wire types of Sauh's HTTP API and the backend interfaces that the agent implements. It has no
// handlers: package server assembles those, and package client calls them.
//
// Backend methods concern the whole cluster when they read the store, and this node when they act: the server has
// already forwarded requests that name another node. Their errors are those of core/model, with messages for users.
package api
