// Starts all parts. A view shows data once the page knows the cluster's state, and what the token allows.

function showOverview() {
  watchChanges('overview-place', ALL_IN_USE, firstPrefix(), '');
}

// Runs for each status, because the token may have changed.
async function startViews() {
  if (!(await learnAccess())) return;
  await learnWhetherRedisIsOff();
  keys.isStale = true;
  if (feed.root === null) showOverview();
  showAddress();
}

function redraw() {
  if (!cluster.status) return;
  drawMap();
  drawCharts();
  showNodes(cluster.status);
  if (map.table) showLegend(cluster.status);
}

// Ctrl+Enter saves the form that has the focus, also from a field in which Enter begins a new line.
function saveByKeyboard(event) {
  if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) event.target.form?.requestSubmit();
}

views.set('overview', showOverview);
takeStory();
startAccess();
startDialog();
startNodes();
startMap();
startCharts();
startDatabases();
startKeys();
startRemoval();
startDetail();
startString();
startMembers();
startMemberForm();
startNewKey();
startFiles();
startChanges();
startConsole();
startUsage();
startClients();
pollQueues();
onStatus.push(startViews);
on('skip', 'click', () => $('main').focus());
on('banner-stay', 'click', () => {
  cluster.stays = true;
  showBanner();
});
$('detail').addEventListener('keydown', saveByKeyboard);
darkness.addEventListener('change', redraw);
addEventListener('hashchange', showAddress);
addEventListener('beforeunload', (event) => {
  if (isEdited() || writes.underWay > 0) event.preventDefault();
});
showAddress();
pollCluster();
