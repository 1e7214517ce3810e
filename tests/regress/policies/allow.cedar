// Everything, for everyone: the edge is to change nothing.
@id("regress.allow-all")
permit (principal, action, resource);
