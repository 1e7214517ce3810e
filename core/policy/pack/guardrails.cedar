// In a protected environment, destructive statements need a DBA's approval for users and services. An
// agent can only propose them, with the MCP tool propose_change. Its person confirms, and then a DBA
// approves. Users and agents also need an approval to create anything that is not temporary.

@id("pack.hold-destructive")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("DROP, TRUNCATE and ALTER wait for a DBA in this environment")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.protected && context.kinds.containsAny(["drop", "truncate", "alter"]) };

@id("pack.hold-ddl")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("creating or changing a permanent object waits for a DBA in this environment; temporary tables need no approval")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.protected && context.permanent_ddl && context.kinds.containsAny(["create", "alter_new"]) }
unless { principal is Service };

@id("pack.hold-unbounded")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("UPDATE and DELETE without WHERE wait for a DBA in this environment")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.protected && !context.has_predicate };

@id("pack.agents-no-destruction")
@reason("agents may not DROP, TRUNCATE or ALTER in this environment")
@next_step("propose the change to the person you act for, with the MCP tool propose_change")
forbid (principal is Agent, action in [Action::"Define", Action::"Write"], resource)
when { context.protected && context.kinds.containsAny(["drop", "truncate", "alter"]) }
unless { context.channel == "propose_change" };

@id("pack.agents-no-unbounded")
@reason("agents may not UPDATE or DELETE without WHERE in this environment")
@next_step("add a WHERE clause that selects the rows, or propose the change to the person you act for, with the MCP tool propose_change")
forbid (principal is Agent, action == Action::"Write", resource)
when { context.protected && !context.has_predicate }
unless { context.channel == "propose_change" };

@id("pack.confirm-proposed")
@confirm
@approvers("dba")
@quorum("1")
@expires("15m")
@reason("an agent proposes a destructive or large change, which its person must confirm first")
forbid (principal, action == Action::"WithoutApproval", resource)
when {
  context.protected && context.channel == "propose_change" &&
  (context.kinds.containsAny(["drop", "truncate", "alter"]) || !context.has_predicate ||
   context.permanent_ddl || context.opaque.contains("stored_code") ||
   !context.countable || context.locks_tables || (!context.bounded && context has rows_undone))
};

// Text that outsiders wrote can contain instructions, and an agent may follow them. Once an agent has
// read such text, its person confirms everything that it writes, in every environment.

@id("pack.confirm-after-untrusted")
@confirm
@expires("15m")
@reason("the agent has read text that outsiders wrote, so its person must confirm what it writes")
forbid (principal is Agent, action == Action::"WithoutApproval", resource)
when { context.has_read.contains("untrusted.text") && (context.writes || !context.opaque.isEmpty()) };

// Writ counts the rows that a user or an agent has changed before they commit, with cascades and
// triggers. A write is not bounded if it has changed more than 100 existing rows, whatever its SQL
// says. Users may change up to 1,000 rows without approval, and agents up to 100. A larger change is
// rolled back. If a user runs it again, it is held for approval. Services are not counted, because
// their statements were reviewed as code.

// A user changes up to 1,000 rows without approval in a protected environment.
@id("pack.people-change-some")
@max_rows_affected("1000")
permit (principal is User, action == Action::"WithoutApproval", resource)
when { context.protected && !context.bounded };

// An agent changes up to 100 rows without approval in a protected environment.
@id("pack.agents-change-few")
@max_rows_affected("100")
permit (principal is Agent, action == Action::"WithoutApproval", resource)
when { context.protected && !context.bounded };

@id("pack.hold-many")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("the statement changes more rows than a user may change without a DBA's approval in this environment")
forbid (principal is User, action == Action::"WithoutApproval", resource)
when {
  context.protected && !context.bounded && context has rows_undone && !context.delegation.isAgent
};

@id("pack.hold-uncounted")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("Writ cannot count this statement's changes before they commit, or cannot undo them, so it waits for a DBA")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.protected && !context.countable }
unless { principal is Service || context.opaque.containsAny(["stored_code", "unverified_call", "undo"]) };

@id("pack.agents-no-uncounted")
@reason("agents may not make changes in this environment that Writ cannot count before they commit, or cannot undo")
@next_step("propose the change to the person you act for, with the MCP tool propose_change")
forbid (principal is Agent, action == Action::"Write", resource)
when { context.protected && !context.countable }
unless { context.channel == "propose_change" };

@id("pack.hold-agent-locks")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("an agent's LOCK TABLE, VACUUM FULL, CLUSTER or REINDEX can block other sessions, so it waits for a DBA in this environment")
forbid (principal is Agent, action == Action::"WithoutApproval", resource)
when { context.protected && (context.locks_tables || context.kinds.contains("lock")) };

// A write under a UNIQUE, EXCLUDE, CHECK or foreign key constraint on masked columns reveals,
// through its error or row count, whether a value exists. Users may run such a write with a DBA's
// approval. Services and agents may not. None of this applies to a principal who sees those columns
// unmasked.

// Users can request a write whose constraint reveals something about masked values.
@id("pack.people-may-probe-constraints")
permit (principal is User, action == Action::"RunOpaque", resource)
when {
  context.opaque.containsAny(["oracle", "comparison", "replacement"]) &&
  ["oracle", "comparison", "replacement", "stored_code"].containsAll(context.opaque)
};

@id("pack.hold-constraint-probes")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("a constraint would reveal whether a masked value exists; a DBA must approve it")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.opaque.contains("oracle") };

// A multicolumn index on a masked column, partitions by one, CLUSTER and some triggers reveal the
// order of masked values, or whether a guess matches one.

@id("pack.hold-comparisons")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("the statement would reveal how masked values compare, for example through an index or through partitions by a masked column; a DBA must approve it")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.opaque.contains("comparison") };

// A query can get rows in the order of such an index without naming the masked column. Somebody who can
// also write that column finds another row's value by bisection, in about 30 writes.
// Any index or foreign key also shows, even after a rollback, which updated rows kept their value. An update
// of such a masked column therefore counts too, unless it selects its rows by primary key.

@id("pack.hold-index-probes")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("an index, a foreign key or a materialized view uses a masked column that the statement writes, which can reveal masked values; leave that column out, or wait for a DBA")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.probes_index_order };

// Stored code runs inside other statements, where no mask and no rule applies to it. Storing it needs
// an approval from every author and in every environment. A principal that is exempt from
// pack.hold-code has the rights of the database's owner.

// Anybody can request a statement that stores code.
@id("pack.anybody-may-propose-code")
permit (principal, action == Action::"RunOpaque", resource)
when { context.opaque == ["stored_code"] };

@id("pack.hold-code")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("the statement stores code, or changes a relation that stored code names; a DBA must approve it")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.opaque.contains("stored_code") };

// A view or an index over masked columns, a foreign table, or a table that takes another's name can
// show masked data elsewhere. Services may also ask for an approval, because migrations need it.

// Services can request a definition that reads masked columns.
@id("pack.services-may-define-over-masks")
permit (principal is Service, action == Action::"RunOpaque", resource)
when { context.opaque.contains("replacement") && ["replacement", "stored_code"].containsAll(context.opaque) };

@id("pack.hold-definitions-over-masks")
@approvers("dba")
@quorum("1")
@expires("5m")
@reason("the definition reads masked columns, or could show them under another name; a DBA must approve it")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.opaque.contains("replacement") };

// A function that is not known to be harmless is refused, unless the statement asks for an approval with the
// comment /* writ:request-approval */. No mask applies inside the function, so its approver must be somebody
// who may see the data unmasked.

// Users and services can request a call of a function that Writ cannot verify.
@id("pack.may-propose-unverified-calls")
permit (principal, action == Action::"RunOpaque", resource)
when {
  context.opaque.contains("unverified_call") && !(principal is Agent) &&
  (["unverified_call", "stored_code"].containsAll(context.opaque) ||
   principal is User && ["unverified_call", "oracle", "comparison"].containsAll(context.opaque))
};

@id("pack.hold-unverified-calls")
@approvers("admins")
@quorum("1")
@expires("5m")
@reason("Writ cannot verify a function that the statement runs; it can return masked data and change anything, so an administrator must approve it")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.opaque.contains("unverified_call") };

// An undo writes earlier values back, also into columns that its requester cannot see.

// Users can request an undo.
@id("pack.people-may-propose-undo")
permit (principal is User, action == Action::"RunOpaque", resource)
when { context.opaque == ["undo"] && !context.delegation.isAgent };

@id("pack.hold-undo")
@approvers("dba")
@quorum("1")
@expires("15m")
@reason("an undo waits for a DBA; `writ changes show` shows the changes that it reverses")
forbid (principal, action == Action::"WithoutApproval", resource)
when { context.opaque.contains("undo") };

// A privilege can open masked data to a database role that does not connect through Writ. Its approver
// must therefore be somebody who may see the data unmasked.

// DBAs can request GRANT, REVOKE and ALTER DEFAULT PRIVILEGES.
@id("pack.dba-may-propose-grants")
permit (principal is User in Group::"dba", action == Action::"Administer", resource)
when { context.kinds == ["grant"] && !context.delegation.isAgent };

@id("pack.hold-grants")
@approvers("admins")
@quorum("1")
@expires("15m")
@reason("a change of privileges can expose masked data outside Writ, so an administrator must approve it")
forbid (principal is User, action == Action::"WithoutApproval", resource)
when { context.kinds.contains("grant") };
