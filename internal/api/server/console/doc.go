// Package console serves console tickets and the WebSocket connections to guests and nodes. The display and terminal
// protocols are in api/console.
package console
