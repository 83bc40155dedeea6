package management

// Leat's virtual hosts have no limits. Provisioning tools read and clear them anyway, and take a 404 to mean that the
// virtual host is gone.

func (c *call) vhostLimits() (any, error) {
	_, err := c.visibleDefinitions(false)
	return []object{}, err
}

func (*call) putVHostLimit() (any, error) {
	return nil, invalidRequestError("Leat cannot limit the connections or queues of a virtual host.")
}

func (c *call) deleteVHostLimit() (any, error) {
	_, err := c.visibleDefinitions(false)
	return nil, err
}
