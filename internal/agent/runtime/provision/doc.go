// Package provision creates, imports, edits and destroys virtual machines and containers. It validates a request before
// it allocates a volume, and deletes the new volumes if a later step fails.
package provision
