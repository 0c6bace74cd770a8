package client

// Local reports whether the client uses the socket of this machine's agent.
func (c *Client) Local() bool { return c.base == "http://localhost" }
