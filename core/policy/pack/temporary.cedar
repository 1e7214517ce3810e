// Temporary access, which users request with `writ access request` or in the console.

// Members of `pii-readers` see personal data unmasked.
@id("pack.unmasked-pii-readers")
permit (principal in Group::"pii-readers", action == Action::"Unmasked", resource)
when { resource.tag like "pii.*" };

// Developers and DBAs can request `pii-readers` for up to 4 hours. A DBA other than the requester approves.
@id("pack.request-pii")
@approvers("dba")
@expires("1h")
@max_duration("4h")
permit (principal, action == Action::"RequestAccess", resource == Group::"pii-readers")
when { principal in Group::"developers" || principal in Group::"dba" };

// Users in `lookup` find rows by an e-mail address or a phone number that they already know. The columns stay masked, and
// each value that they try is charged to their guess budget. Their agents cannot do this.
@id("pack.match-lookup")
permit (principal is User in Group::"lookup", action == Action::"Match", resource)
when { context.engine == "postgresql" && (resource.tag == "pii.email" || resource.tag == "pii.phone") };

// Developers can request `lookup` for up to 8 hours. A DBA other than the requester approves.
@id("pack.request-lookup")
@approvers("dba")
@expires("1h")
@max_duration("8h")
permit (principal in Group::"developers", action == Action::"RequestAccess", resource == Group::"lookup");

// In an emergency, members of `on-call` join `pii-readers` at once. The approvers review the access afterwards.
@id("pack.break-glass-pii")
@approvers("dba, admins")
@max_duration("1h")
permit (principal in Group::"on-call", action == Action::"BreakGlass", resource == Group::"pii-readers");

// `writ migrate` runs a migration tool with the access of the database's owner. It sees all data, so its
// approver must be somebody who may see the data unmasked. Agents cannot ask.

// Services, developers, DBAs and administrators can request a deployment. An administrator approves.
@id("pack.request-deployment")
@approvers("admins")
@expires("1h")
@max_duration("4h")
permit (principal, action == Action::"RequestDeployment", resource)
when {
  principal is Service || principal in Group::"developers" || principal in Group::"dba" || principal in Group::"admins"
};
