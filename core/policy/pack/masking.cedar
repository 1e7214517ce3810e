// Every tagged column (pii.*, payment.*, secret.*, health.*, system.*, unclassified) is masked
// unless a rule permits Unmasked. To unmask one tag for one group, add a rule such as:
//     permit (principal in Group::"support", action == Action::"Unmasked", resource) when { resource.tag == "pii.email" };
// To let a group filter by equality (`WHERE ssn = '…'`) while the column stays masked, permit
// Match:
//     permit (principal in Group::"support", action == Action::"Match", resource) when { resource.tag == "pii.national_id" };
// Filtering, joining, grouping or aggregating on a constant mask is an error, because the answer would be
// wrong. To get that answer with a notice instead, permit ComputeOnMask:
//     permit (principal, action == Action::"ComputeOnMask", resource);
// An agent sees a tag unmasked only if both the agent and every principal that it acts for are
// permitted.

// Administrators see all data unmasked.
@id("pack.unmasked-admins")
permit (principal in Group::"admins", action == Action::"Unmasked", resource);

// DBAs see the server's statistics, plan estimates, and other sessions' SQL without its literals.
@id("pack.dba-server-activity")
permit (principal is User in Group::"dba", action == Action::"Unmasked", resource)
when { resource.tag == "system.statistics" };

// An agent cannot see what it would overwrite in a masked column. A new table's text columns are masked
// until they are classified, and an agent may still insert into those.

@id("pack.agents-no-masked-writes")
@reason("agents may not write a column that is masked for them")
@next_step("leave the column out, or ask the person you act for to make the change")
forbid (principal is Agent, action == Action::"Write", resource)
when { resource.masked }
unless { resource.tag == "unclassified" && !context.kinds.containsAny(["update", "merge"]) };
